package router

import (
	"slices"

	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// deferredList holds entries whose matching consumers were all at capacity, so that they do not
// block entries for other consumers. They take precedence over ready entries as soon as a matching
// consumer has capacity.
type deferredList struct {
	priorityQueue
	matches matchSet
}

// matchSet is a bit set of the filters that match a message, indexed like filterState.filters.
type matchSet uint64

// matchSetSize is the number of bits in a matchSet. A queue with more distinct filters does not
// defer entries, so a busy consumer can block the others.
const matchSetSize = 64

func (matches matchSet) has(c *consumer) bool {
	return matches>>min(c.filterIndex, matchSetSize-1)&1 != 0
}

// matchFilters evaluates each filter once. Filters beyond matchSetSize share the last bit.
func (q *queue) matchFilters(d *filter.Document) matchSet {
	var matches matchSet
	for i, f := range q.filtering.get().filters {
		if f.Match(d) {
			matches |= 1 << min(i, matchSetSize-1)
		}
	}
	return matches
}

// deliverFiltered implements deliverNext for a queue whose consumers have filters.
func (sh *shard) deliverFiltered(q *queue) bool {
	if s, c := q.nextDeferred(sh.now); s != nil {
		e := s.peek()
		m := sh.cachedMessage(q, e)
		if m == nil {
			return false
		}
		q.removeDeliverable(e)
		sh.refillPrefetch(q, e)
		sh.deliver(e, c, m)
		return true
	}
	e := q.ready.peek()
	if e == nil || q.pickConsumer(sh.now) == nil {
		return false
	}
	m := sh.cachedMessage(q, e)
	if m == nil {
		return false
	}
	return sh.deliverToMatching(q, e, m, q.matchFilters(sh.document.Input(m.Body)))
}

// deliverToMatching delivers e to a matching consumer, defers it if they are all busy, or settles
// it as filtered if none matches.
func (sh *shard) deliverToMatching(q *queue, e *broker.Entry, m *broker.Message, matches matchSet) bool {
	wants := func(c *consumer) bool {
		return matches.has(c) && (len(q.filtering.get().filters) <= matchSetSize || c.filter.Match(sh.document.Input(m.Body)))
	}
	c := q.pickMatchingConsumer(sh.now, wants)
	if matches == 0 && !sh.workersLoaded || c == nil && matches != 0 && len(q.filtering.get().filters) > matchSetSize {
		return false
	}
	sh.popReady(q, e)
	switch {
	case c != nil:
		sh.deliver(e, c, m)
	case matches == 0:
		sh.settleFiltered(e, q)
	default:
		e.OwnerState = nil // the body is loaded again before delivery
		q.deferEntry(e, matches)
	}
	return true
}

func (q *queue) deferEntry(e *broker.Entry, matches matchSet) {
	i := slices.IndexFunc(q.filtering.get().deferred, func(s *deferredList) bool { return s.matches == matches })
	if i < 0 {
		i = len(q.filtering.get().deferred)
		filtering := q.filtering.edit()
		filtering.deferred = append(filtering.deferred, &deferredList{matches: matches, priorityQueue: priorityQueue{maxPriority: q.ready.maxPriority}})
	}
	q.filtering.get().deferred[i].push(e)
}

// nextDeferred returns a non-empty deferred list and a matching consumer with capacity, or nil.
func (q *queue) nextDeferred(now int64) (*deferredList, *consumer) {
	for _, s := range q.filtering.get().deferred {
		if s.size == 0 {
			continue
		}
		if c := q.pickMatchingConsumer(now, s.matches.has); c != nil {
			return s, c
		}
	}
	return nil, nil
}

// removeDeliverable removes e from the ready or deferred entries and reports whether it was found.
func (q *queue) removeDeliverable(e *broker.Entry) bool {
	return q.ready.remove(e) || slices.ContainsFunc(q.filtering.get().deferred, func(s *deferredList) bool { return s.remove(e) }) ||
		q.jobs != nil && q.jobs.remove(e) || isSuspect(e) && q.shard.quarantine.remove(q, e)
}

// requeueDeferred moves all deferred entries back to the ready list.
func (q *queue) requeueDeferred() {
	for _, s := range q.filtering.get().deferred {
		for e := s.pop(); e != nil; e = s.pop() {
			q.ready.push(e)
		}
	}
	q.filtering.edit().deferred = nil
	if q.shard != nil {
		q.shard.quarantine.requeue(q)
	}
	if q.jobs != nil {
		q.jobs.requeueAll(&q.ready)
	}
}

// deliverableCount returns the number of entries that are waiting for a consumer's capacity.
func (q *queue) deliverableCount() int {
	n := q.ready.size
	for _, s := range q.filtering.get().deferred {
		n += s.size
	}
	if q.jobs != nil {
		n += q.jobs.deferredCount()
	}
	return n
}

// scanDeliverable calls f for the deliverable entries in approximate order. It stops and returns
// false when f does.
func (q *queue) scanDeliverable(f func(*broker.Entry) bool) bool {
	for _, s := range q.filtering.get().deferred {
		hasCapacity := func(c *consumer) bool { return c.hasCapacity(q.shard.now) && s.matches.has(c) }
		if s.size > 0 && slices.ContainsFunc(q.consumers, hasCapacity) && !s.scan(f) {
			return false
		}
	}
	if q.jobs != nil && !q.jobs.scanUpcoming(q.shard.now, f) {
		return false
	}
	return q.ready.scan(f)
}
