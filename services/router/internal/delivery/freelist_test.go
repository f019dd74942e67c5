package delivery

import (
	"testing"
)

func TestFreeList_ReturnsRecycledValueOnce(t *testing.T) {
	recycled := new(int)
	l := freeList[int]{recycled}
	if first, second := l.Get(), l.Get(); first != recycled || second == recycled || second == nil {
		t.Errorf("got %p and %p, want %p and a new value", first, second, recycled)
	}
}
