package retry

import (
	"cmp"
	"slices"

	"github.com/waybill-mq/waybill/internal/ledger"
)

// dueHeap is a min-heap of delayed messages, ordered by due time and then by arrival.
type dueHeap []*ledger.Entry

func dueBefore(a, b *ledger.Entry) bool { return compareDue(a, b) < 0 }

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

func (d *dueHeap) push(e *ledger.Entry) {
	h := append(*d, e)
	i := len(h) - 1
	for i > 0 {
		parent := (i - 1) / 2
		if !dueBefore(h[i], h[parent]) {
			break
		}
		h[i], h[parent] = h[parent], h[i]
		i = parent
	}
	*d = h
}

// pop removes and returns the message that is due first. The heap must not be empty.
func (d *dueHeap) pop() *ledger.Entry {
	h := *d
	first, last := h[0], len(h)-1
	h[0], h[last] = h[last], nil
	*d = h[:last]
	d.siftDown(0)
	return first
}

// siftDown restores the heap order below index i.
func (d *dueHeap) siftDown(i int) {
	h := *d
	for {
		least := i
		for child := 2*i + 1; child <= 2*i+2 && child < len(h); child++ {
			if dueBefore(h[child], h[least]) {
				least = child
			}
		}
		if least == i {
			return
		}
		h[i], h[least] = h[least], h[i]
		i = least
	}
}

// remove deletes the entries for which f returns true.
func (d *dueHeap) remove(f func(e *ledger.Entry) bool) {
	before := len(*d)
	*d = slices.DeleteFunc(*d, f)
	if len(*d) == before {
		return
	}
	for i := len(*d)/2 - 1; i >= 0; i-- {
		d.siftDown(i)
	}
}
