package freelist

import (
	"testing"
)

func TestList_ReturnsRecycledValueOnce(t *testing.T) {
	recycled := new(int)
	l := List[int]{recycled}
	if first, second := l.Get(), l.Get(); first != recycled || second == recycled || second == nil {
		t.Errorf("got %p and %p, want %p and a new value", first, second, recycled)
	}
}
