package queue

import (
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue/ready"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// Selector chooses a queue's next entry (stored message) and the consumer that receives it.
type Selector struct {
	Clock     *clock.Tick
	Namespace workers.JobNamespace
	Stores    *stores.Set
	Queues    *Table
	Backlog   *Backlog
	Jobs      *JobRouter
	// Deliver sends e to c's worker. It may defer a message that is suspected of crashing workers.
	Deliver func(e *broker.Entry, c *Consumer, m *broker.Message)
	// Reject treats e as if c's worker had rejected it with the given error text.
	Reject func(e *broker.Entry, c *Consumer, text string)

	document filter.Document // reused to parse payloads
	matches  matchSet        // reused by matchFilters
}

func (sel *Selector) deliver(e *broker.Entry, c *Consumer, m *broker.Message) {
	c.servedAt = sel.Clock.Now
	// A subscriber cannot refuse the publish, which the topic's other subscribers may be able to use.
	if q := c.Source; e.Group == 0 && q.Policy.GroupField != "" && q.Topic() != "" {
		if cause := groupFault(&q.Policy.QueueOptions, &sel.document, m.Body); cause != "" {
			sel.Reject(e, c, cause+": correct it with `waybill dlq edit`, or discard it")
			return
		}
	}
	sel.Deliver(e, c, m)
}

// DeliverNext delivers the queue's next message if its body is in memory and a consumer has
// capacity. It reports whether it made progress: it delivered a message, set one aside for busy
// consumers, or dropped one that matches no filter.
func (sel *Selector) DeliverNext(q *Queue) bool {
	// After a failover, the deliveries of the previous owner may already use the queue's whole concurrency, or a group's.
	isOpen := q.firstGate(true) == GateOpen && (!q.Policy.LimitsConcurrency() || !q.IsRecovering())
	q.Limiter.noteDispatch(isOpen)
	if !isOpen {
		return false
	}
	if q.reorders() && !q.prefetchesExtra && !q.IsFIFO() {
		q.prefetchesExtra = true
		sel.Queues.Remote.UpdateDemand(q)
	}
	if q.Jobs != nil && q.Jobs.Definition == nil || q.Limiter.lacksPermit() {
		return false
	}
	if e := q.ready.Peek(); q.Refusals().Len() > 0 || e != nil && sel.Queues.IsRefused(e) {
		return offers{sel, refusalsFor(q)}.deliverNext()
	}
	return sel.deliverUnrefused(q)
}

// deliverUnrefused is like DeliverNext, but ignores the refused messages that were set aside.
func (sel *Selector) deliverUnrefused(q *Queue) bool {
	if q.Jobs != nil {
		return sel.deliverJob(q)
	}
	if len(q.filtering.Get().filters) > 0 {
		return sel.deliverFiltered(q)
	}
	if q.wantsBackpressure && q.Pressure() != nil && q.Pressure().PrefersNewest() && !q.IsFIFO() && q.ready.Newest() != nil {
		return sel.deliverNewest(q)
	}
	e := q.ready.Peek()
	if e == nil {
		return false
	}
	c := q.pickConsumer(e, sel.Clock.Now)
	if c == nil {
		return false
	}
	m := sel.Backlog.cachedMessage(q, e)
	if m == nil {
		return false
	}
	sel.Backlog.popReady(q, e)
	sel.deliver(e, c, m)
	return true
}

// deliverNewest delivers the newest ready message, and reports whether it did.
func (sel *Selector) deliverNewest(q *Queue) bool {
	e := q.ready.Newest()
	c := q.pickConsumer(e, sel.Clock.Now)
	if c == nil {
		return false
	}
	m := sel.Backlog.cachedOrLoad(q, e, q.ready.ScanNewest)
	if m == nil {
		return false
	}
	q.ready.Remove(e)
	if prefetchedBody(e) != nil {
		sel.Backlog.releasePrefetched(q, e)
	}
	sel.deliver(e, c, m)
	return true
}

// deliverFiltered delivers the next message of a queue whose consumers have filters, starting with
// the messages that were set aside for busy consumers. It reports whether it made progress.
func (sel *Selector) deliverFiltered(q *Queue) bool {
	s, c := sel.nextDeferred(q, sel.Clock.Now)
	if s == nil {
		return sel.takeReadyFiltered(q)
	}
	e := s.Peek()
	if prefersReady(q, e) && sel.takeReadyFiltered(q) {
		q.readyHasTurn = false
		return true
	}
	m := sel.Backlog.cachedMessage(q, e)
	if m == nil {
		return false
	}
	s.Pop()
	endTurn(q, q.filtering.Get().deferred, s)
	sel.Backlog.refillPrefetch(q, e)
	sel.deliver(e, c, m)
	return true
}

// takeReadyFiltered delivers, sets aside, drops or rejects the first ready message, and reports whether it did.
func (sel *Selector) takeReadyFiltered(q *Queue) bool {
	e := q.ready.Peek()
	if e == nil {
		return false
	}
	c := q.pickConsumer(e, sel.Clock.Now)
	if c == nil {
		return false
	}
	m := sel.Backlog.cachedMessage(q, e)
	if m == nil {
		return false
	}
	matches := sel.matchFilters(q, sel.document.Input(m.Body))
	if matches.isEmpty() && sel.Queues.RegistryLoaded && !sel.document.IsJSON() {
		sel.Backlog.popReady(q, e)
		sel.Reject(e, c, errUnreadable)
		return true
	}
	return sel.deliverToMatching(q, e, m, matches)
}

// deliverToMatching delivers e to a consumer whose filter matches it, sets it aside if those
// consumers are all busy, or drops it if no filter matches. It returns false if e must stay at the
// head of the queue instead, because the shard does not know all workers yet.
func (sel *Selector) deliverToMatching(q *Queue, e *broker.Entry, m *broker.Message, matches matchSet) bool {
	c := q.pickMatchingConsumer(e, sel.Clock.Now, matches.has)
	if matches.isEmpty() && !sel.Queues.RegistryLoaded {
		return false
	}
	sel.Backlog.popReady(q, e)
	switch {
	case c != nil:
		sel.deliver(e, c, m)
	case matches.isEmpty():
		sel.Queues.Tracker.SettleFiltered(e, q)
	default:
		MarkReady(e) // the body is loaded again before delivery
		deferredListFor(q, offerKey{}, matches).Push(e)
	}
	return true
}

// matchFilters returns the set of the queue's filters that match the payload d, one bit per filter.
// The result is valid until the next call.
func (sel *Selector) matchFilters(q *Queue, d *filter.Document) matchSet {
	sel.matches = sel.matches[:0]
	for i, f := range q.filtering.Get().filters {
		if i%8 == 0 {
			sel.matches = append(sel.matches, 0)
		}
		if f.Match(d) {
			sel.matches[i/8] |= 1 << (i % 8)
		}
	}
	return sel.matches
}

// nextDeferred returns a list of entries that were set aside for busy consumers, and a matching
// consumer that now has capacity. It returns nil for both if there is no such pair.
func (sel *Selector) nextDeferred(q *Queue, now int64) (*deferredList, *Consumer) {
	for _, s := range q.filtering.Get().deferred {
		if s.Available() == 0 || s.isRefused() {
			continue
		}
		if c := q.pickMatchingConsumer(s.Peek(), now, s.matches.has); c != nil {
			return s, c
		}
	}
	return nil, nil
}

// deliverJob delivers the next job of a job queue, or sets it aside until a worker for its function
// is available, and reports whether it did either.
func (sel *Selector) deliverJob(q *Queue) bool {
	j := q.Jobs
	fq, c := j.nextDeferred(sel.Clock.Now, q.ready.HasGroups())
	if fq == nil || hasHigherPriority(q.ready.Peek(), fq.Peek(), &q.ready) {
		return sel.takeReadyJob(q)
	}
	if prefersReady(q, fq.Peek()) && sel.takeReadyJob(q) {
		q.readyHasTurn = false
		return true
	}
	return sel.deliverDeferredJob(q, fq, c)
}

// takeReadyJob delivers the first ready job or sets it aside, and reports whether it did either.
func (sel *Selector) takeReadyJob(q *Queue) bool {
	j, first := q.Jobs, q.ready.Peek()
	if first == nil || !j.hasWorkers && sel.Stores.Of(first).Message(first) == nil {
		return false // without any job worker, bodies are not loaded
	}
	if j.deferredCount() >= maxDeferredJobs && !sel.Jobs.HasIdleWorker(q) {
		return false
	}
	m := sel.Backlog.cachedMessage(q, first)
	if m == nil {
		return false
	}
	fq := sel.Jobs.functionQueueFor(q, sel.Namespace.Key(FunctionOf(m)))
	sel.Backlog.popReady(q, first)
	if fq.Available() == 0 {
		if c := fq.pickConsumer(first, sel.Clock.Now); c != nil {
			sel.deliver(first, c, m)
			return true
		}
	}
	MarkReady(first) // the body is loaded again before delivery
	sel.deferJob(q, fq, first)
	if len(fq.Consumers) == 0 {
		sel.Jobs.addUnserved(first)
	}
	return true
}

// hasHigherPriority reports whether a is non-nil and has a higher priority than b in pq.
func hasHigherPriority(a, b *broker.Entry, pq *ready.PriorityQueue) bool {
	return a != nil && min(a.Priority, pq.MaxPriority()) > min(b.Priority, pq.MaxPriority())
}

// deliverDeferredJob delivers the first job of fq to c. It returns false if the job's body has to
// be loaded first.
func (sel *Selector) deliverDeferredJob(q *Queue, fq *functionQueue, c *Consumer) bool {
	e := fq.Peek()
	m := sel.Backlog.cachedMessage(q, e)
	if m == nil {
		return false
	}
	fq.Pop()
	endTurn(q, q.Jobs.active, fq)
	q.Jobs.updateActive(fq)
	sel.Backlog.refillPrefetch(q, e)
	sel.deliver(e, c, m)
	return true
}

// deferJob sets the job e aside in fq, the list of jobs that wait for a worker of the same
// function.
func (sel *Selector) deferJob(q *Queue, fq *functionQueue, e *broker.Entry) {
	if fq.Len() == 0 {
		fq.PriorityQueue = ready.NewPriorityQueue(q.ready.MaxPriority())
		if len(fq.Consumers) == 0 {
			fq.lookups++
		}
	}
	fq.Push(e)
	q.Jobs.updateActive(fq)
}
