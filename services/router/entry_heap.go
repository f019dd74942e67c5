package router

import (
	"cmp"
	"container/heap"
	"slices"

	"github.com/waybill-mq/waybill/services/router/broker"
)

// entryHeap is a min-heap of entries, by key or by due time.
type entryHeap struct {
	entries []*broker.Entry
	byDue   bool
}

// Len implements heap.Interface.
func (h *entryHeap) Len() int { return len(h.entries) }

func (h *entryHeap) Less(i, j int) bool {
	a, b := h.entries[i], h.entries[j]
	if h.byDue && a.Due != b.Due {
		return a.Due < b.Due
	}
	return a.Key < b.Key
}

func (h *entryHeap) Swap(i, j int) { h.entries[i], h.entries[j] = h.entries[j], h.entries[i] }

func (h *entryHeap) Push(x any) {
	h.entries = append(h.entries, x.(*broker.Entry)) //nolint:errcheck,forcetypeassert // add is the only caller
}

func (h *entryHeap) Pop() any {
	last := len(h.entries) - 1
	e := h.entries[last]
	h.entries[last] = nil
	h.entries = h.entries[:last]
	return e
}

// all returns the entries in heap order. A nil heap is empty.
func (h *entryHeap) all() []*broker.Entry {
	if h == nil {
		return nil
	}
	return h.entries
}

// add inserts e.
func (h *entryHeap) add(e *broker.Entry) { heap.Push(h, e) }

// first returns the smallest entry, or nil.
func (h *entryHeap) first() *broker.Entry {
	if len(h.all()) == 0 {
		return nil
	}
	return h.entries[0]
}

// removeFirst removes the smallest entry.
func (h *entryHeap) removeFirst() { heap.Pop(h) }

// remove removes e and reports whether it was present.
func (h *entryHeap) remove(e *broker.Entry) bool {
	i := slices.Index(h.all(), e)
	if i < 0 {
		return false
	}
	heap.Remove(h, i)
	return true
}

// extract removes and returns the entries that match, in order of key.
func (h *entryHeap) extract(match func(*broker.Entry) bool) (removed []*broker.Entry) {
	h.entries = slices.DeleteFunc(h.entries, func(e *broker.Entry) bool {
		if !match(e) {
			return false
		}
		removed = append(removed, e)
		return true
	})
	heap.Init(h)
	slices.SortFunc(removed, func(a, b *broker.Entry) int { return cmp.Compare(a.Key, b.Key) })
	return removed
}

// merge adds all entries of other.
func (h *entryHeap) merge(other *entryHeap) {
	h.entries = append(h.entries, other.all()...)
	heap.Init(h)
}
