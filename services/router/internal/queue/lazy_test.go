package queue

import (
	"testing"
	"unsafe"
)

// A mesh can have hundreds of thousands of queues with one message each.
func TestQueue_FitsSizeClass(t *testing.T) {
	if size := unsafe.Sizeof(Queue{}); size > 352 {
		t.Errorf("got %d bytes per queue, want at most 352 (its allocation size class): make a rarely used field lazy", size)
	}
}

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
