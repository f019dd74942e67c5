// Package ready orders the entries that wait for delivery by priority, message group, key or due time.
package ready

import (
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// List holds deliverable entries in key order. New entries have the highest key and are
// appended. Requeued entries go to a small heap, so they keep their position regardless of the
// backlog.
type List struct {
	fifo     []*broker.Entry // sorted by key from head on; nil marks a removed entry
	head     int
	requeued *Heap // nil until an entry is requeued
	size     int
}

// Push inserts e.
func (r *List) Push(e *broker.Entry) {
	r.size++
	last := r.last()
	if last == nil || last.Key < e.Key {
		r.fifo = append(r.fifo, e)
		return
	}
	if e.Key < broker.RemoteKey && last.Key >= broker.RemoteKey && r.insertBeforeRemote(e) {
		return
	}
	if r.requeued == nil {
		r.requeued = new(Heap)
	}
	r.requeued.Add(e)
}

// insertBeforeRemote inserts a ledger entry between the other ledger entries and those from remote
// brokers, which have higher keys. It returns false if e does not belong there. A prefetch window limits
// the remote entries but not the ledger's, which would make the heap too large for its linear searches.
func (r *List) insertBeforeRemote(e *broker.Entry) bool {
	switch i := r.search(e.Key); {
	case r.fifo[i] == nil:
		r.fifo[i] = e
	case r.fifo[i].Key >= broker.RemoteKey:
		r.fifo = slices.Insert(r.fifo, i, e)
	default:
		return false
	}
	return true
}

// last returns the newest entry in r.fifo, or nil.
func (r *List) last() *broker.Entry {
	for i := len(r.fifo) - 1; i >= r.head; i-- {
		if r.fifo[i] != nil {
			return r.fifo[i]
		}
	}
	return nil
}

// Peek returns the entry with the lowest key, or nil.
func (r *List) Peek() *broker.Entry {
	r.compact()
	var e *broker.Entry
	if r.head < len(r.fifo) {
		e = r.fifo[r.head]
	}
	if b := r.requeued.First(); b != nil && (e == nil || b.Key < e.Key) {
		e = b
	}
	return e
}

// Pop removes and returns the entry with the lowest key, or nil.
func (r *List) Pop() *broker.Entry {
	e := r.Peek()
	if e == nil {
		return nil
	}
	r.size--
	if r.requeued.First() == e {
		r.requeued.RemoveFirst()
		return e
	}
	r.fifo[r.head] = nil
	r.compact()
	return e
}

// compact advances head past removed entries and releases unused memory.
func (r *List) compact() {
	for r.head < len(r.fifo) && r.fifo[r.head] == nil {
		r.head++
	}
	switch {
	case r.head == len(r.fifo):
		r.fifo, r.head = r.fifo[:0], 0
		if cap(r.fifo) > 1024 {
			r.fifo = nil
		}
	case r.head > 1024 && r.head > len(r.fifo)/2:
		r.fifo = slices.Clone(r.fifo[r.head:])
		r.head = 0
	}
}

// Remove removes e and reports whether it was present.
func (r *List) Remove(e *broker.Entry) bool {
	r.mergeRequeued()
	i := r.search(e.Key)
	if i == len(r.fifo) || r.fifo[i] == nil || r.fifo[i].Key != e.Key {
		removed := r.requeued.Remove(e) // a linear search, so it comes last
		if removed {
			r.size--
		}
		return removed
	}
	r.fifo[i] = nil
	r.size--
	for len(r.fifo) > r.head && r.fifo[len(r.fifo)-1] == nil {
		r.fifo = r.fifo[:len(r.fifo)-1]
	}
	if i == r.head {
		r.compact()
	}
	r.closeHoles()
	return true
}

// mergeRequeued moves a large heap into r.fifo, as after a deferred backlog was requeued. Removing all its entries
// would otherwise be quadratic.
func (r *List) mergeRequeued() {
	if len(r.requeued.All()) <= max(1024, r.size/64) {
		return
	}
	all := slices.DeleteFunc(slices.Concat(r.requeued.All(), r.fifo[r.head:]), func(e *broker.Entry) bool { return e == nil })
	sortByKey(all)
	r.fifo, r.head, r.requeued = all, 0, nil
}

// closeHoles removes the holes from r.fifo once there are about four times the square root of its length.
// A search takes time in proportion to the holes, so removing many entries would otherwise be quadratic.
func (r *List) closeHoles() {
	length, live := len(r.fifo)-r.head, r.size-len(r.requeued.All())
	if holes := length - live; holes > 64 && holes > 16*length/holes {
		r.fifo, r.head = slices.DeleteFunc(slices.Clone(r.fifo[r.head:]), func(e *broker.Entry) bool { return e == nil }), 0
	}
}

// search returns the index in r.fifo of the entry with key k or, if there is none, the index after the
// last entry with a lower key. The binary search skips the holes that removed entries leave.
func (r *List) search(k ledger.Key) int {
	lo, hi := r.head, len(r.fifo)
	for lo < hi {
		mid := int(uint(lo+hi) >> 1)
		probe := mid
		for probe < hi && r.fifo[probe] == nil {
			probe++
		}
		switch {
		case probe == hi || r.fifo[probe].Key > k:
			hi = mid
		case r.fifo[probe].Key < k:
			lo = probe + 1
		default:
			return probe
		}
	}
	return lo
}

// visitRemote calls f for the entries that are stored on remote brokers.
func (r *List) visitRemote(f func(*broker.Entry)) {
	for _, e := range slices.Concat(r.requeued.All(), r.fifo[r.search(broker.RemoteKey):]) {
		if e != nil && e.Key >= broker.RemoteKey {
			f(e)
		}
	}
}

// Scan calls f for the requeued entries in heap order, then for the others in key order. It stops
// and returns false when f does.
func (r *List) Scan(f func(*broker.Entry) bool) bool {
	for _, e := range r.requeued.All() {
		if !f(e) {
			return false
		}
	}
	for _, e := range r.fifo[r.head:] {
		if e != nil && !f(e) {
			return false
		}
	}
	return true
}

// positions returns the number of positions that at accepts.
func (r *List) positions() int { return len(r.requeued.All()) + len(r.fifo) - r.head }

// at returns the entry at position i in the order of Scan, or nil if that entry was removed.
func (r *List) at(i int) *broker.Entry {
	requeued := r.requeued.All()
	if i < len(requeued) {
		return requeued[i]
	}
	return r.fifo[r.head+i-len(requeued)]
}

// absorb moves all entries of other into r. Their keys must be lower than those in r.fifo.
func (r *List) absorb(other *List) {
	other.compact()
	r.fifo, r.head = append(other.fifo[other.head:], r.fifo[r.head:]...), 0
	if r.requeued == nil {
		r.requeued = other.requeued
	} else {
		r.requeued.merge(other.requeued)
	}
	r.size += other.size
	*other = List{}
}

// Len returns the number of entries.
func (r *List) Len() int { return r.size }
