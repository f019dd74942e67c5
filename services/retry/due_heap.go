package retry

import (
	"cmp"
	"container/heap"
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

// The OwnerTag of an entry identifies the dueHeap that holds it.
const (
	tagNone uint8 = iota
	tagLater
	tagSoon
)

// spareItems is the capacity that a dueHeap may keep in addition to four times its length.
const spareItems = 256

// dueHeap is a min-heap of delayed messages, ordered by due time and then by arrival. A removed message keeps its item
// until that is first or such items are half of all, so that a removal needs no search. It must not be added again.
type dueHeap struct {
	tag   uint8
	items dueItems
	size  int // excludes the removed messages
}

// dueItem has a copy of the due time, because the release of a removed message changes that of its entry.
type dueItem struct {
	due   int64
	entry *ledger.Entry
}

func compareDue(a, b *ledger.Entry) int {
	return cmp.Or(cmp.Compare(a.Due, b.Due), cmp.Compare(a.Key, b.Key))
}

// peek returns the message that is due first, or nil if the heap is empty.
func (d *dueHeap) peek() *ledger.Entry {
	if d.size == 0 {
		return nil
	}
	return d.items[0].entry
}

func (d *dueHeap) push(e *ledger.Entry) {
	e.OwnerTag = d.tag
	d.size++
	d.items = append(d.items, dueItem{e.Due, e})
	heap.Fix(&d.items, len(d.items)-1)
}

// pop removes and returns the message that is due first. The heap must not be empty.
func (d *dueHeap) pop() *ledger.Entry {
	first := d.peek()
	d.remove(first)
	return first
}

// remove removes e and reports whether it was present.
func (d *dueHeap) remove(e *ledger.Entry) bool {
	if e.OwnerTag != d.tag {
		return false
	}
	e.OwnerTag = tagNone
	d.size--
	// Dropping many items at once is faster than popping each of them.
	for pops := len(d.items)/64 + 1; pops > 0 && d.startsWithRemoved(); pops-- {
		heap.Pop(&d.items)
	}
	if d.startsWithRemoved() || len(d.items) > 2*d.size {
		d.items = slices.DeleteFunc(d.items, d.isRemoved)
		heap.Init(&d.items)
	}
	if cap(d.items) > 4*len(d.items)+spareItems {
		d.items = append(dueItems(nil), d.items...)
	}
	return true
}

func (d *dueHeap) isRemoved(item dueItem) bool { return item.entry.OwnerTag != d.tag }

func (d *dueHeap) startsWithRemoved() bool { return len(d.items) > 0 && d.isRemoved(d.items[0]) }

// dueItems implements heap.Interface. No item passes through Push or Pop, because that would allocate.
type dueItems []dueItem

func (d *dueItems) Len() int      { return len(*d) }
func (d *dueItems) Swap(i, j int) { (*d)[i], (*d)[j] = (*d)[j], (*d)[i] }
func (*dueItems) Push(any)        {}

func (d *dueItems) Less(i, j int) bool {
	a, b := (*d)[i], (*d)[j]
	return a.due < b.due || a.due == b.due && a.entry.Key < b.entry.Key
}

func (d *dueItems) Pop() any {
	*d = slices.Delete(*d, len(*d)-1, len(*d))
	return nil
}
