package queue

import (
	"testing"
)

func TestLazy_AllocatesOnlyOnEdit(t *testing.T) {
	var v lazy[int]
	if got := v.Get(); got != 0 || v.value != nil {
		t.Errorf("got %d and the pointer %v, want 0 and no allocation", got, v.value)
	}
	*v.Edit() += 2
	*v.Edit() += 3
	if got := v.Get(); got != 5 {
		t.Errorf("got %d, want 5", got)
	}
}
