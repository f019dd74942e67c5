package router

import (
	"errors"
	"maps"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/tracing"
	"github.com/waybill-mq/waybill/services/router/broker"
)

const (
	maxDeliveriesPerTick = 2048                   // so that events are not starved
	maxIdleDeadlineLists = 16                     // beyond this many lists, empty ones are deleted
	dispatchStallDelay   = 100 * time.Millisecond // pause after a failed send or without the lease
	stallLogInterval     = time.Minute            // minimum time between log lines about failed sends

	maxPrefetchEntries    = 256     // bodies in one load for a queue
	maxPrefetchBatchBytes = 1 << 20 // bytes in one load for a queue
	maxPrefetchScan       = 4096    // entries scanned for one load
	maxPrefetchedBytes    = 8 << 20 // per shard; the next entry is always loaded
)

// markDispatchable adds q to the dispatch round if it may have a message to deliver.
func (sh *shard) markDispatchable(q *queue) {
	if q.inRound || q.deliverableCount() == 0 || len(q.consumers) == 0 && q.jobs == nil {
		return
	}
	q.inRound = true
	if sh.roundLast != nil {
		sh.roundLast.nextInRound = q
	} else {
		sh.roundFirst = q
	}
	sh.roundLast = q
}

// nextQueue removes and returns the first queue of the dispatch round, or nil.
func (sh *shard) nextQueue() *queue {
	q := sh.roundFirst
	if q == nil {
		return nil
	}
	sh.roundFirst = q.nextInRound
	if sh.roundFirst == nil {
		sh.roundLast = nil
	}
	q.nextInRound, q.inRound = nil, false
	return q
}

// dispatch delivers messages round robin, one per queue, so that a backlog does not delay other
// queues. It reports whether more work is ready immediately.
func (sh *shard) dispatch() bool {
	if sh.draining || sh.now < sh.stalledUntil || sh.roundFirst == nil {
		return false
	}
	if !sh.env.leases.Holds(sh.handle.name) { // another router may own the shard and deliver the same messages
		sh.stalledUntil = sh.now + int64(dispatchStallDelay)
		return false
	}
	defer sh.frames.flush(sh)
	for range maxDeliveriesPerTick {
		q := sh.nextQueue()
		if q == nil {
			return false
		}
		if sh.deliverNext(q) {
			sh.markDispatchable(q)
		}
		if sh.now < sh.stalledUntil {
			return false
		}
	}
	return sh.roundFirst != nil
}

// deliverNext delivers the queue's next message if its body is in memory and a consumer has
// capacity. It reports whether it made progress.
func (sh *shard) deliverNext(q *queue) bool {
	if q.deciding >= sh.decider.queueLimit() {
		return false
	}
	if q.jobs != nil {
		return sh.deliverJob(q)
	}
	if len(q.filtering.get().filters) > 0 {
		return sh.deliverFiltered(q)
	}
	e := q.ready.peek()
	if e == nil {
		return false
	}
	c := q.pickConsumer(sh.now)
	if c == nil {
		return false
	}
	m := sh.cachedMessage(q, e)
	if m == nil {
		return false
	}
	sh.popReady(q, e)
	sh.deliver(e, c, m)
	return true
}

// popReady removes e, the queue's next entry, from the ready list.
func (sh *shard) popReady(q *queue, e *broker.Entry) {
	q.ready.pop()
	sh.refillPrefetch(q, e)
}

// refillPrefetch releases e's prefetched body, if any, and loads more bodies when few remain.
func (sh *shard) refillPrefetch(q *queue, e *broker.Entry) {
	if _, prefetched := e.OwnerState.(*broker.Message); prefetched {
		sh.releasePrefetched(q, e)
		if int(q.prefetched) < q.prefetchLimit()/4 && q.loading == 0 {
			sh.prefetchBodies(q)
		}
	}
}

// cachedMessage returns e's message. If the body is not in memory, it starts loading it and returns
// nil.
func (sh *shard) cachedMessage(q *queue, e *broker.Entry) *broker.Message {
	switch s := e.OwnerState.(type) {
	case *broker.Message:
		return s
	case entryState:
		return nil
	}
	if m := sh.storeOf(e).Message(e); m != nil {
		return m
	}
	sh.prefetchBodies(q)
	return nil
}

// prefetchBodies starts loading the bodies of upcoming entries, skipping those that are already in
// memory.
func (sh *shard) prefetchBodies(q *queue) {
	var batch []*broker.Entry
	limit, budget := q.prefetchLimit(), min(maxPrefetchBatchBytes, maxPrefetchedBytes-sh.prefetchedBytes)
	scanned := 0
	q.scanUpcoming(func(e *broker.Entry) bool {
		scanned++
		if e.OwnerState != nil || sh.storeOf(e).Message(e) != nil {
			return scanned < maxPrefetchScan
		}
		budget -= int(e.Size)
		if len(batch) > 0 && budget < 0 {
			return false
		}
		e.OwnerState = stateLoading
		sh.prefetchedBytes += int(e.Size)
		batch = append(batch, e)
		return len(batch) < limit
	})
	if len(batch) == 0 {
		return
	}
	q.loading += int32(len(batch))
	sh.store.Load(batch)
}

// Read receives the result of loading a body. An entry with a corrupt body stays in the ledger for
// an operator to handle, and delivery continues without it.
func (sh *shard) Read(e *broker.Entry, m *broker.Message, err error) {
	q := sh.queueOf(e)
	q.loading--
	defer sh.markDispatchable(q)
	if e.OwnerState != stateLoading {
		return // the entry was settled or received an outcome meanwhile
	}
	if m == nil {
		sh.prefetchedBytes -= int(e.Size)
	}
	switch {
	case err != nil:
		sh.entryLogger(e).Error("failed to read stored message; it will not be delivered", "error", err)
		q.remove(e)
		e.OwnerState = stateUnreadable
		q.keepGroupPosition(e)
	case m == nil:
		q.remove(e)
		q.markFinished(e)
		e.OwnerState = nil
	default:
		q.prefetched++
		e.OwnerState = m
	}
}

// releasePrefetched subtracts e from the prefetch counts.
func (sh *shard) releasePrefetched(q *queue, e *broker.Entry) {
	q.prefetched--
	sh.prefetchedBytes -= int(e.Size)
}

// startDelivery records a delivery of e to c and starts its timeout.
func (sh *shard) startDelivery(e *broker.Entry, q *queue, c *consumer) *delivery {
	d := sh.newDelivery(e, q)
	d.consumer, d.started = c, sh.now
	c.inFlight++
	c.worker.InFlight.Add(1)
	q.inFlight++
	sh.inFlight.Add(1)
	limit := sh.deadlines[c.timeout]
	if limit == nil {
		limit = &deadlineList{timeout: c.timeout}
		sh.deadlines[c.timeout] = limit
	}
	limit.add(d)
	if isSuspect(e) {
		sh.quarantine.track(sh, e, c.worker)
	}
	return d
}

func (sh *shard) newDelivery(e *broker.Entry, q *queue) *delivery {
	d := sh.freeDeliveries.get()
	d.entry, d.queue = e, q
	e.OwnerState = d
	q.markOutstanding(e)
	return d
}

// releaseCapacity removes d from the in-flight counts and schedules its queue for dispatch.
func (sh *shard) releaseCapacity(d *delivery) {
	sh.cancelDeadline(d)
	d.consumer.inFlight--
	d.consumer.worker.InFlight.Add(-1)
	d.queue.inFlight--
	sh.inFlight.Add(-1)
	sh.markDispatchable(d.queue)
}

// cancelDeadline stops d's timeout.
func (sh *shard) cancelDeadline(d *delivery) {
	limit := d.deadlines
	d.unlink()
	if limit.size == 0 && len(sh.deadlines) > maxIdleDeadlineLists {
		delete(sh.deadlines, limit.timeout)
	}
}

// requeue returns an unfinished delivery to its position in the queue. It writes nothing and does
// not consume an attempt.
func (sh *shard) requeue(d *delivery) {
	e, q := d.entry, d.queue
	sh.releaseCapacity(d)
	sh.freeDelivery(e)
	q.add(e)
}

// deliveryBuffer holds reusable memory for sending deliveries. The NATS connection copies the data
// before its publish call returns.
type deliveryBuffer struct {
	msg    nats.Msg
	header nats.Header
	values [numHeaderSlots]string
	reply  []byte
}

// Indexes into deliveryBuffer.values, one for each header that the router adds.
const (
	slotAttempt = iota
	slotMessageID
	slotTimeout
	slotMaxRetries
	slotEpoch
	slotGeneration
	slotGroup
	slotPriority
	slotSpan
	slotTraceparent
	numHeaderSlots
)

// setHeader sets a header without allocating, using slot i for its value.
func (o *deliveryBuffer) setHeader(i int, name, value string) {
	o.values[i] = value
	o.header[name] = o.values[i : i+1 : i+1]
}

// deliver sends e to c's worker, unless the quarantine defers it.
func (sh *shard) deliver(e *broker.Entry, c *consumer, m *broker.Message) {
	if isSuspect(e) && !sh.quarantine.admit(sh, e, c) {
		return
	}
	d := sh.startDelivery(e, c.queue, c)
	if d.consumer.frameSubject != "" {
		sh.frames.add(sh, d, m)
		return
	}
	sh.sendUnframed(d, m)
}

// sendUnframed sends a delivery as a NATS message of its own.
func (sh *shard) sendUnframed(d *delivery, m *broker.Message) {
	o, e, c := &sh.sendBuffer, d.entry, d.consumer
	clear(o.header)
	maps.Copy(o.header, m.Headers)
	o.setHeader(slotAttempt, protocol.HeaderAttempt, strconv.FormatUint(uint64(e.Attempt), 10))
	o.setHeader(slotMessageID, protocol.HeaderMessageID, e.ID.String())
	o.setHeader(slotTimeout, protocol.HeaderTimeout, c.timeoutText)
	o.setHeader(slotMaxRetries, protocol.HeaderMaxRetries, c.maxAttemptsText)
	o.setHeader(slotEpoch, protocol.HeaderEpoch, sh.epoch)
	if e.Generation > 0 {
		o.setHeader(slotGeneration, protocol.HeaderGeneration, strconv.FormatUint(uint64(e.Generation), 10))
	}
	if m.Group != "" {
		o.setHeader(slotGroup, protocol.HeaderGroup, m.Group)
	}
	if m.Priority > 0 {
		o.setHeader(slotPriority, protocol.HeaderPriority, strconv.Itoa(int(m.Priority)))
	}
	if span := sh.startDeliverySpan(d, m); span != "" {
		o.setHeader(slotSpan, protocol.HeaderSpan, span)
	} else if sh.isUnsampled(m) {
		o.setHeader(slotTraceparent, protocol.HeaderTraceparent, tracing.UnsampledParent)
	}
	o.reply = sh.signer.Append(append(o.reply[:0], sh.outcomePrefix...), sh.tokenOf(e))
	o.msg = nats.Msg{Subject: c.Deliver, Reply: string(o.reply), Header: o.header, Data: m.Body}
	err := sh.env.conn.PublishMsg(&o.msg)
	if err == nil {
		return // counted when it ends, because it may have no responder
	}
	if errors.Is(err, nats.ErrMaxPayload) || errors.Is(err, nats.ErrBadHeaderMsg) {
		sh.rejectUnsendable(d, err)
		return
	}
	if sh.now >= sh.nextStallLog {
		sh.nextStallLog = sh.now + int64(stallLogInterval)
		sh.env.log.Warn("failed to send delivery; retrying", "queue", d.queue.name, "subscription", c.ID, "error", err)
	}
	sh.stalledUntil = sh.now + int64(dispatchStallDelay)
	d.dropSpan()
	sh.requeue(d)
}

// rejectUnsendable rejects a message that NATS cannot carry, for example because max_payload was
// lowered after the publish. Retrying it would block the queue.
func (sh *shard) rejectUnsendable(d *delivery, err error) {
	sh.entryLogger(d.entry).Warn("rejecting message that cannot be sent to a worker", "error", err)
	sh.releaseCapacity(d)
	sh.requestAction(d, protocol.Rejected, "failed to send the message to a worker: "+err.Error())
}

// pause holds e in the shard until it is due.
func (sh *shard) pause(e *broker.Entry) {
	e.OwnerState = statePaused
	sh.paused.add(e)
}

// resumeDue makes due entries deliverable and ends expired consumer backoffs.
func (sh *shard) resumeDue() {
	for e := sh.paused.first(); e != nil && e.Due <= sh.wall; e = sh.paused.first() {
		sh.paused.removeFirst()
		e.OwnerState = nil
		sh.recordDelaySpan(e)
		sh.queueOf(e).add(e)
	}
	kept := sh.backingOff[:0]
	for _, c := range sh.backingOff {
		sh.markDispatchable(c.queue)
		if sh.nextBackoffChange(c) > sh.now {
			kept = append(kept, c)
		}
	}
	clear(sh.backingOff[len(kept):])
	sh.backingOff = kept
}

// nextBackoffChange returns when c's backoff ends or, after that, when its probation ends.
func (sh *shard) nextBackoffChange(c *consumer) int64 {
	if sh.now < c.backoffUntil {
		return c.backoffUntil
	}
	return c.probationUntil
}

// backOffConsumer starts a backoff for c and schedules a wakeup for its end.
func (sh *shard) backOffConsumer(c *consumer) {
	if sh.now >= c.probationUntil {
		sh.backingOff = append(sh.backingOff, c)
	}
	c.backOff(sh.now)
}
