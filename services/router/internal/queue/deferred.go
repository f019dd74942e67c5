package queue

import (
	"cmp"
	"slices"

	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue/ready"
)

// deferredList holds entries (stored messages) that were set aside because all consumers whose
// filters match them were at capacity, so that they do not block entries for other consumers. They
// take precedence over ready entries as soon as a matching consumer has capacity.
//
// A list with an offerKey holds refused messages instead, and only offers delivers from it.
type deferredList struct {
	ready.PriorityQueue
	offerKey
	matches matchSet // nil if the queue has no filters
	isStale bool     // see offers.requeueStale
}

// deferredListFor returns q's list with the given key and matches, creating it if necessary.
func deferredListFor(q *Queue, key offerKey, matches matchSet) *deferredList {
	state := q.filtering.Edit()
	for _, list := range state.deferred {
		if list.offerKey == key && slices.Equal(list.matches, matches) {
			return list
		}
	}
	list := &deferredList{PriorityQueue: ready.NewPriorityQueue(q.ready.MaxPriority()), offerKey: key, matches: slices.Clone(matches)}
	state.deferred = append(state.deferred, list)
	return list
}

// matchSet is a bit set of the filters that match a message, indexed like filterState.filters.
type matchSet []byte

func (matches matchSet) has(c *Consumer) bool {
	return matches[c.filterIndex/8]>>(c.filterIndex%8)&1 != 0
}

// serves reports whether c can receive a message with these matches once it has capacity.
func (matches matchSet) serves(c *Consumer) bool {
	return !c.Draining && c.Concurrency > 0 && (matches == nil || matches.has(c))
}

func (matches matchSet) isEmpty() bool { return slices.Max(matches) == 0 }

// prefersReady reports whether the first ready entry precedes e, a deferred entry that a consumer could receive. In a
// queue with groups they alternate, or the deferred backlog of one group would hide the others.
func prefersReady(q *Queue, e *broker.Entry) bool {
	first := q.ready.Peek()
	return q.readyHasTurn && first != nil && !hasHigherPriority(e, first, &q.ready)
}

// endTurn moves list, from which an entry is being delivered, behind the other lists if q has groups.
func endTurn[List comparable](q *Queue, lists []List, list List) {
	if q.readyHasTurn = q.ready.HasGroups(); q.readyHasTurn {
		i := slices.Index(lists, list)
		copy(lists[i:], lists[i+1:])
		lists[len(lists)-1] = list
	}
}

// removeDeliverable removes e from the ready or deferred entries and reports whether it was found.
func (q *Queue) removeDeliverable(e *broker.Entry) bool {
	return q.ready.Remove(e) || slices.ContainsFunc(q.filtering.Get().deferred, func(s *deferredList) bool { return s.Remove(e) }) ||
		q.Jobs != nil && q.Jobs.remove(e) || IsSuspect(e) && q.table.removeSuspect(q, e)
}

// requeueDeferred moves the deferred entries back to the ready list. If keepsRefused is set, it leaves the refused ones
// to offers.requeueStale.
func (q *Queue) requeueDeferred(keepsRefused bool) {
	var kept []*deferredList
	for _, s := range q.filtering.Get().deferred {
		if keepsRefused && s.isRefused() && s.Len() > 0 {
			kept = append(kept, s)
			continue
		}
		for _, e := range s.Drain() {
			q.ready.Push(e)
		}
	}
	q.filtering.Edit().deferred = kept
	q.Refusals().invalidate()
	if q.table != nil {
		q.table.requeueSuspects(q)
	}
	if q.Jobs != nil {
		q.Jobs.requeueAll(&q.ready)
	}
}

// deliverableCount returns the number of entries that are waiting for a consumer's capacity.
func (q *Queue) deliverableCount() int {
	n := q.ready.Available()
	for _, s := range q.filtering.Get().deferred {
		n += s.Available()
	}
	if q.Jobs != nil {
		n += q.Jobs.deferredCount()
	}
	return n
}

// scanDeliverable calls f for the deliverable entries in approximate order. It stops and returns
// false when f does.
func (q *Queue) scanDeliverable(f func(*broker.Entry) bool) bool {
	for _, s := range q.filtering.Get().deferred {
		hasCapacity := func(c *Consumer) bool { return s.matches.has(c) && c.accepts(q.maxDepth(s.Peek()), q.table.Clock.Now) }
		if s.Available() > 0 && !s.isRefused() && slices.ContainsFunc(q.Consumers, hasCapacity) && !s.Scan(f) {
			return false
		}
	}
	if q.Jobs != nil && !q.Jobs.scanUpcoming(q.table.Clock.Now, f) {
		return false
	}
	return q.ready.Scan(f)
}

// scanUpcoming calls f for the upcoming entries, in approximate delivery order, until f returns
// false.
func (q *Queue) scanUpcoming(f func(*broker.Entry) bool) {
	if !q.scanDeliverable(f) || !q.IsFIFO() {
		return
	}
	q.ready.Scan(func(e *broker.Entry) bool { return q.groups[q.GroupID(e)].pending.Scan(f) })
}

// DeferSuspect sets a suspect, a message that may be crashing workers, aside until RetrySuspects.
func (tb *Table) DeferSuspect(q *Queue, e *broker.Entry) {
	MarkReady(e) // the body is read again for the next delivery
	tb.suspects[q] = append(tb.suspects[q], e)
}

// HasSuspects reports whether any message that may be crashing workers has been set aside by
// DeferSuspect.
func (tb *Table) HasSuspects() bool { return len(tb.suspects) > 0 }

// removeSuspect takes e out of q's deferred suspects and reports whether it was one.
func (tb *Table) removeSuspect(q *Queue, e *broker.Entry) bool {
	i := slices.Index(tb.suspects[q], e)
	if i < 0 {
		return false
	}
	tb.suspects[q] = slices.Delete(tb.suspects[q], i, i+1)
	if len(tb.suspects[q]) == 0 {
		delete(tb.suspects, q)
	}
	return true
}

// requeueSuspects returns all of q's deferred suspects to its ready entries.
func (tb *Table) requeueSuspects(q *Queue) {
	for _, e := range tb.suspects[q] {
		q.ready.Push(e)
		tb.MarkDispatchable(q)
	}
	delete(tb.suspects, q)
}

// RetrySuspects makes one deferred suspect of each queue deliverable.
func (tb *Table) RetrySuspects() {
	for q, entries := range tb.suspects {
		// The message with the fewest lost workers is the most likely to succeed.
		e := slices.MinFunc(entries, func(a, b *broker.Entry) int { return cmp.Compare(a.Failures().WorkerLost, b.Failures().WorkerLost) })
		tb.removeSuspect(q, e)
		q.ready.Push(e)
		tb.MarkDispatchable(q)
	}
}
