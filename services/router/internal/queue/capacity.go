package queue

import (
	"bytes"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
	"github.com/waybill-mq/waybill/services/router/internal/workers/allowance"
)

// The depth of a delivery is its distance beyond the concurrency of its consumer. A delivery with a positive depth is
// prefetched: it waits in the worker for a free slot. See docs/design/flow-control.md#prefetch.

// expiryMargin is the time before a message's expiry in which it is not prefetched. It covers the wait in the worker, and
// the detection of a lost worker, after which it is unknown whether the message has started.
const expiryMargin = int64(time.Minute)

// allowsPrefetch reports whether the messages of q may wait in a worker. They count as running from their dispatch.
func (q *Queue) allowsPrefetch() bool {
	return q.Limiter.prefetchLimit() > 0 && q.Refusals().Len() == 0 && !q.IsEphemeral()
}

// maxDepth returns the largest depth at which e may be delivered.
func (q *Queue) maxDepth(e *broker.Entry) int {
	if IsSuspect(e) || !q.allowsPrefetch() {
		return 0
	}
	if at := q.ExpiryOf(e); at != 0 && at < q.table.Clock.Wall+expiryMargin {
		return 0
	}
	return min(allowance.ForSize(e.Size), max(0, q.Limiter.prefetchLimit()-q.InFlight()))
}

// ExpiryOf returns the result of Expirer.Expiry, or 0 if q was removed.
func (q *Queue) ExpiryOf(e *broker.Entry) int64 {
	if q.table == nil {
		return 0
	}
	return q.table.Expirer.Expiry(e)
}

// PrefetchAllowance returns the sum of the allowances of the consumers that have deliveries of q in flight.
func (q *Queue) PrefetchAllowance() (n int) {
	for _, c := range q.Consumers {
		if c.InFlight > 0 && q.allowsPrefetch() {
			n += c.currentAllowance(q.table.Clock.Now)
		}
	}
	return n
}

// readAhead returns how many messages the shard needs in memory, beyond q's concurrency, to fill the allowances.
func (q *Queue) readAhead() (n int) {
	for _, c := range q.Consumers {
		n += int(c.readAhead)
	}
	return min(n, allowance.Max)
}

// claimOn returns the claim of the named queue q on the job slots of w, or nil if it has none.
func (q *Queue) claimOn(w *workers.Worker) *slotClaim {
	for _, c := range q.Consumers {
		if c.Worker == w && c.claim != nil {
			return c.claim
		}
	}
	return nil
}

func (c *Consumer) currentAllowance(now int64) int {
	if c.isLimitedBySlots() {
		return c.claim.account.Slots().LastAllowance()
	}
	return c.Allowance(now)
}

// isLimitedBySlots reports whether c may use all slots of its claim. A function may have a lower limit of its own.
func (c *Consumer) isLimitedBySlots() bool {
	return c.shared != nil || c.claim != nil && c.Concurrency >= c.Worker.Capacity()
}

// DefaultConcurrency returns the concurrency that the worker must enforce if it has set none, or else 0. The registry
// resolves the default of a subscription to all executions, so that value is returned even if the worker has set it.
func (c *Consumer) DefaultConcurrency() uint32 {
	if c.ConcurrencyDefault || c.shared != nil && c.Concurrency == protocol.DefaultConcurrency {
		return uint32(c.Concurrency)
	}
	return 0
}

// hasCapacity reports whether the consumer can accept another delivery now, without prefetch.
func (c *Consumer) hasCapacity(now int64) bool { return c.accepts(0, now) }

// accepts reports whether the consumer can accept a delivery of at most maxDepth now. A consumer with a claim also
// needs a slot; see reserve.
func (c *Consumer) accepts(maxDepth int, now int64) bool {
	if c.Draining || c.invalidFilter || now < c.backoffUntil || !c.hasRoom(maxDepth, now) {
		return false
	}
	if c.isPassedOver(now) {
		// No event reports that the link has recovered.
		c.backoffUntil = now + int64(maxConsumerBackoff)
		c.Source.table.wakeupTimers.Add(wakeupTimer{c.backoffUntil, c.Source})
		return false
	}
	return (now >= c.probationUntil || c.InFlight == 0) && c.window.admits(c)
}

// isPassedOver reports whether c's worker is slow, and another worker that is not slow serves the same messages.
func (c *Consumer) isPassedOver(now int64) bool {
	if !c.Worker.IsSlow(now) {
		return false
	}
	others := c.Source.Consumers
	if c.function != nil {
		others = c.function.Consumers
	}
	return slices.ContainsFunc(others, func(o *Consumer) bool {
		servesAll := (len(o.Filters) == 0 || bytes.Equal(o.Filters, c.Filters)) && (o.refuser == nil || c.Source.Refusals().Len() == 0)
		return servesAll && !o.Worker.IsSlow(now) && !o.Draining && o.Concurrency > 0
	})
}

func (c *Consumer) hasRoom(maxDepth int, now int64) bool {
	if c.shared != nil {
		return c.Concurrency > 0 && c.InFlight < c.Concurrency+min(maxDepth, c.shared.Slots.LastAllowance())
	}
	return c.HasRoom(c.Concurrency, maxDepth, now) && !c.claim.isWaiting()
}

// hasFreeSlot reports whether a delivery would start at once, as far as this router knows.
func (c *Consumer) hasFreeSlot(now int64) bool {
	return !c.claim.lacksFreeSlot() && c.hasRoom(0, now) && !c.Worker.IsFull()
}

// usableDepth returns maxDepth, or 0 if the window of c's user is half full. The rest is for the user's idle workers.
func (c *Consumer) usableDepth(maxDepth int) int {
	if c.window.isHalfFull(c) {
		return 0
	}
	return maxDepth
}

// reserve reports whether c can receive a delivery of at most maxDepth now, and reserves a slot if c needs one.
func (c *Consumer) reserve(maxDepth int, now int64) bool {
	maxDepth = c.usableDepth(maxDepth)
	if c.accepts(maxDepth, now) {
		return c.claim == nil || c.claim.reserve(maxDepth)
	}
	// The messages of other functions or filters could otherwise keep the worker too full for this one.
	if c.Allowance(now) > maxDepth {
		c.Restrict(maxDepth, now)
	}
	return false
}

// Occupy counts a delivery of e toward the consumer's concurrency and its user's window. It reports whether the
// delivery exceeds the concurrency.
func (c *Consumer) Occupy(e *broker.Entry) (isPrefetched bool) {
	c.InFlight++
	if c.window != nil {
		c.window.bytes += int64(e.Size) + deliveryOverhead
	}
	exceedsSlots := c.claim != nil && c.claim.occupy() > 0
	exceedsOwn := c.shared == nil && c.Concurrency > 0 && c.InFlight > c.Concurrency
	if exceedsSlots || exceedsOwn {
		c.Source.Limiter.notePrefetch()
	}
	return exceedsOwn || exceedsSlots && c.shared != nil
}

// Release reverses Occupy, and schedules the queues that wait for the user's window. Unless sample is nil, it also
// adjusts the prefetch allowance.
func (c *Consumer) Release(e *broker.Entry, sample *allowance.Sample) {
	if c.claim != nil {
		c.claim.inFlight--
		c.claim.account.Release(sample)
	}
	if tb := c.Source.table; sample != nil && tb != nil {
		c.observe(e, *sample, tb)
	}
	c.InFlight--
	if c.window != nil {
		c.window.release(int64(e.Size) + deliveryOverhead)
	}
}

// observe adjusts the consumer's own allowance, and starts the read-ahead once c has an allowance.
func (c *Consumer) observe(e *broker.Entry, sample allowance.Sample, tb *Table) {
	if c.shared == nil {
		c.Observe(sample, c.Concurrency, tb.Clock.Now)
	}
	if c.readAhead > 0 || c.Removed || 2*c.InFlight < c.Concurrency || c.currentAllowance(tb.Clock.Now) == 0 {
		return
	}
	c.readAhead = int16(min(maxPrefetchEntries, c.Source.maxDepth(e)))
}

// HoldSlot keeps the slot of one of c's deliveries occupied after its outcome, because the worker is busy.
func (c *Consumer) HoldSlot(now int64) {
	if c.shared == nil {
		c.Hold(c.Concurrency, now)
	}
	if c.isLimitedBySlots() { // otherwise the worker may have room for other functions
		c.claim.account.Hold()
	}
}

// ReleaseHeldSlot reverses HoldSlot.
func (c *Consumer) ReleaseHeldSlot() {
	c.ReleaseHold()
	if c.claim != nil {
		c.claim.account.ReleaseHold() // schedules the next queue that waits for a slot
	}
	if tb := c.Source.table; tb != nil { // nil if the queue was removed
		tb.MarkDispatchable(c.Source)
	}
}
