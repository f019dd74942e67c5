package ready

import (
	"container/heap"
	"slices"

	"github.com/waybill-mq/waybill/services/router/broker"
)

// maxIdleHeap is the capacity above which an empty heap releases its memory.
const maxIdleHeap = 64

// Heap is a min-heap of entries, by key or by due time.
type Heap struct {
	entries []*broker.Entry
	byDue   bool
	// positions holds the indexes of the entries whose removal must not need a linear search: those with a unique key,
	// which each replacing publish removes, and all in a heap by due time, which the queues of a shard share.
	positions map[*broker.Entry]int
}

// track records the position of the entry at index i.
func (h *Heap) track(i int) {
	if e := h.entries[i]; e.Unique || h.byDue {
		if h.positions == nil {
			h.positions = make(map[*broker.Entry]int)
		}
		h.positions[e] = i
	}
}

// rebuild restores the heap after h.entries was edited.
func (h *Heap) rebuild() {
	clear(h.positions)
	for i := range h.entries {
		h.track(i)
	}
	heap.Init(h)
}

// Len returns the number of entries.
func (h *Heap) Len() int { return len(h.entries) }

// Less orders entries by due time if the heap is ordered that way, and otherwise or on a tie by
// key.
func (h *Heap) Less(i, j int) bool {
	a, b := h.entries[i], h.entries[j]
	if h.byDue && a.Due != b.Due {
		return a.Due < b.Due
	}
	return a.Key < b.Key
}

// Swap exchanges two entries for container/heap.
func (h *Heap) Swap(i, j int) {
	h.entries[i], h.entries[j] = h.entries[j], h.entries[i]
	h.track(i)
	h.track(j)
}

// Push appends an entry for container/heap. Other callers must use Add.
func (h *Heap) Push(x any) {
	h.entries = append(h.entries, x.(*broker.Entry)) //nolint:errcheck,forcetypeassert // Add is the only caller
	h.track(len(h.entries) - 1)
}

// Pop removes and returns the last entry for container/heap. Other callers must use RemoveFirst.
func (h *Heap) Pop() any {
	last := len(h.entries) - 1
	e := h.entries[last]
	h.entries[last] = nil
	h.entries = h.entries[:last]
	delete(h.positions, e)
	if last == 0 && cap(h.entries) > maxIdleHeap {
		h.entries, h.positions = nil, nil
	}
	return e
}

// All returns the entries in heap order. A nil heap is empty.
func (h *Heap) All() []*broker.Entry {
	if h == nil {
		return nil
	}
	return h.entries
}

// Add inserts e.
func (h *Heap) Add(e *broker.Entry) { heap.Push(h, e) }

// First returns the smallest entry, or nil.
func (h *Heap) First() *broker.Entry {
	if len(h.All()) == 0 {
		return nil
	}
	return h.entries[0]
}

// RemoveFirst removes the smallest entry.
func (h *Heap) RemoveFirst() { heap.Pop(h) }

// Remove removes e and reports whether it was present.
func (h *Heap) Remove(e *broker.Entry) bool {
	i := h.indexOf(e)
	if i < 0 {
		return false
	}
	heap.Remove(h, i)
	return true
}

// indexOf returns the index of e, or -1.
func (h *Heap) indexOf(e *broker.Entry) int {
	if h == nil || !e.Unique && !h.byDue {
		return slices.Index(h.All(), e)
	}
	if i, ok := h.positions[e]; ok {
		return i
	}
	return -1
}

// merge adds all entries of other.
func (h *Heap) merge(other *Heap) {
	h.entries = append(h.entries, other.All()...)
	h.rebuild()
}

// NewDueHeap returns an empty heap that is ordered by due time. The zero value is ordered by key.
func NewDueHeap() Heap { return Heap{byDue: true} }
