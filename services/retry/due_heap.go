package retry

import (
	"cmp"
	"container/heap"
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

// dueHeap is a min-heap of delayed messages, ordered by due time and then by arrival. It implements
// heap.Interface.
type dueHeap []*ledger.Entry

func dueBefore(a, b *ledger.Entry) bool { return a.Due < b.Due || a.Due == b.Due && a.Key < b.Key }

func compareDue(a, b *ledger.Entry) int {
	return cmp.Or(cmp.Compare(a.Due, b.Due), cmp.Compare(a.Key, b.Key))
}

// reset replaces the heap's contents with entries. A sorted slice is a valid heap.
func (d *dueHeap) reset(entries []*ledger.Entry) {
	slices.SortFunc(entries, compareDue)
	*d = entries
}

// peek returns the message that is due first, or nil if the heap is empty.
func (d *dueHeap) peek() *ledger.Entry {
	if len(*d) == 0 {
		return nil
	}
	return (*d)[0]
}

func (d *dueHeap) push(e *ledger.Entry) { heap.Push(d, e) }

// pop removes and returns the message that is due first. The heap must not be empty.
func (d *dueHeap) pop() *ledger.Entry {
	first := d.peek()
	heap.Pop(d)
	return first
}

// remove deletes the entries for which f returns true.
func (d *dueHeap) remove(f func(e *ledger.Entry) bool) {
	before := len(*d)
	*d = slices.DeleteFunc(*d, f)
	if len(*d) < before {
		heap.Init(d)
	}
}

func (d *dueHeap) Len() int           { return len(*d) }
func (d *dueHeap) Less(i, j int) bool { return dueBefore((*d)[i], (*d)[j]) }
func (d *dueHeap) Swap(i, j int)      { (*d)[i], (*d)[j] = (*d)[j], (*d)[i] }

func (d *dueHeap) Push(x any) {
	e, _ := x.(*ledger.Entry)
	*d = append(*d, e)
}

func (d *dueHeap) Pop() any {
	last := len(*d) - 1
	e := (*d)[last]
	*d = slices.Delete(*d, last, last+1)
	return e
}
