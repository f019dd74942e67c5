package queue

import (
	"math"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue/pace"
	"github.com/waybill-mq/waybill/services/router/internal/queue/routerate"
)

// longestPrefetchWait is far longer than a worker lets a delivery wait.
const longestPrefetchWait = int64(time.Second)

// Limiter enforces the rate limits, group limits and shared concurrency limits of one queue. A queue without them has a nil
// Limiter, on which the exported methods may be called. All times are clock.Clock values.
type Limiter struct {
	owner     *Queue
	pace      pace.Pace // of the queue's own limit
	paidUntil int64     // see pace.Pace
	hasTimer  bool
	permits   *routerate.Member // of the limit that all executions share, or nil
	groups    groupLimiter
	handlers  sharedConcurrency
	shared    wire.SharedRates

	prefetchesUntil int64 // the time by which every prefetched delivery has started or was declined
}

// Limits returns the limits that l enforces.
func (l *Limiter) Limits() wire.RateLimits {
	if l == nil {
		return wire.RateLimits{}
	}
	return wire.RateLimits{
		RateLimit: l.pace.Limit, GroupRateLimit: l.groups.pace.Limit, AllExecutions: l.shared, GroupConcurrency: l.groups.concurrency,
	}
}

// updateLimiter replaces q.Limiter if the limits of q.Policy have changed, and holds the groups that have reached
// theirs. A wait that has begun continues, but for at most one interval of the new limit.
func (tb *Table) updateLimiter(q *Queue) {
	p := *q.Policy
	mayShare := p.QueueConcurrency > 0 && tb.sharesConcurrency && RouteOf(q.Name) != ""
	if q.Limiter == nil && p.RateLimit+p.GroupRateLimit == "" && p.GroupConcurrency == 0 && !mayShare {
		return
	}
	var shared wire.SharedRates
	if RouteOf(q.Name) != "" {
		own := q.OwnOptions()
		p.RateLimit, p.GroupRateLimit, shared = own.RateLimit, own.GroupRateLimit, tb.SharedRates(q.Name)
		if tb.sharesConcurrency {
			p.GroupConcurrency = own.GroupConcurrency
		}
	}
	l := &Limiter{owner: q, pace: pace.New(p.RateLimit, 0), groups: groupLimiter{owner: q, pace: pace.New(p.GroupRateLimit, 0)}, shared: shared}
	if !p.FIFO { // a FIFO group has one delivery at a time
		l.groups.concurrency = p.GroupConcurrency
	}
	if q.Limiter.Limits() != l.Limits() || q.Limiter.HasSharedConcurrency() && q.Limiter.handlers.isSerial != p.Serial.Value {
		tb.replaceLimiter(q, l)
	}
	if q.Limiter.limitsGroups() {
		q.ready.SetHolds(q.Limiter.groups.holds)
	} else {
		q.ready.SetHolds(nil)
	}
	tb.MarkDispatchable(q)
}

func (tb *Table) replaceLimiter(q *Queue, l *Limiter) {
	var floor int64
	if floor, l.groups.floor = tb.Rates.floors(l); floor > tb.Clock.Now {
		l.paidUntil = floor
	}
	var previous map[uint64]*groupUsage
	if q.Limiter != nil {
		l.paidUntil, previous = max(l.paidUntil, min(q.Limiter.paidUntil, l.pace.Exhausted(tb.Clock.Now))), q.Limiter.groups.byID
		l.permits, l.groups.permits, l.handlers = q.Limiter.permits, q.Limiter.groups.permits, q.Limiter.handlers
		l.prefetchesUntil = q.Limiter.prefetchesUntil
		tb.removeRateTimers(q)
	}
	l.permits = tb.joinPermits(l.permits, routeRateKeyPrefix+RouteOf(q.Name), l.shared.RateLimit, permitQueue{q})
	l.groups.permits = tb.joinPermits(l.groups.permits, groupRateKeyPrefix+RouteOf(q.Name), l.shared.GroupRateLimit, groupPermitQueue{q})
	l.handlers.join(q, l.shared)
	l.groups.handlers = l.handlers.groups
	l.groups.open(previous)
	if q.Limiter = l; l.Limits() == (wire.RateLimits{}) {
		q.Limiter = nil
	}
}

// charge counts a delivery of e toward the rate limits.
func (l *Limiter) charge(e *broker.Entry) {
	now := l.owner.table.Clock.Now
	reservedAt := min(now, l.prefetchesUntil)
	l.paidUntil = l.pace.Charge(l.pace.Reserve(l.paidUntil, reservedAt), now)
	l.groups.charge(e, reservedAt)
	l.permits.Spend(0)
}

// prefetchLimit returns the number of deliveries in flight up to which one more may be prefetched. A permit of a limit that
// all executions share must be used at once.
func (l *Limiter) prefetchLimit() int {
	switch {
	case l == nil:
		return math.MaxInt
	case l.permits != nil || l.groups.permits != nil:
		return 0
	}
	return min(l.pace.Reservable(), l.groups.pace.Reservable())
}

// notePrefetch makes the rate limits leave room for the late start of prefetched deliveries.
func (l *Limiter) notePrefetch() {
	if l != nil && l.owner.table != nil {
		l.prefetchesUntil = l.owner.table.Clock.Now + longestPrefetchWait
	}
}

// LimitsRate reports whether l enforces any rate limit.
func (l *Limiter) LimitsRate() bool {
	return l != nil && (l.pace.Interval > 0 || l.permits != nil || l.groups.limitsRate())
}

// Refund stops counting the delivery of e that began at the given time, because it was declined or certainly
// reached no worker. The latter is common for the first delivery to a worker that is still subscribing.
func (l *Limiter) Refund(e *broker.Entry, started int64) {
	if l == nil {
		return
	}
	if l.paidUntil != 0 && started == l.owner.LastDispatch.At { // otherwise the next delivery would follow a later one too closely
		l.paidUntil, l.hasTimer = l.paidUntil-l.pace.Interval, false
	}
	l.groups.refund(e, started)
	l.permits.Refund(0, started)
}

// IsThrottled reports whether the rate limit of the whole queue, or of its route, prevents a delivery now.
func (l *Limiter) IsThrottled() bool {
	return l.exceedsPace() || l != nil && l.permits.IsWaiting(0) && !l.permits.IsIssuerUnavailable()
}

// exceedsPace reports whether the queue's own rate_limit prevents a delivery now.
func (l *Limiter) exceedsPace() bool {
	return l != nil && l.owner.table.Clock.Now < l.paidUntil-l.pace.Lead
}

// HasThrottledMessages reports whether a limit currently holds back the queue or the messages of one of its groups.
func (l *Limiter) HasThrottledMessages() bool {
	return l != nil && (l.IsThrottled() || l.heldCount() > 0)
}

// throttle is like exceedsPace, and also schedules the queue's next dispatch.
func (l *Limiter) throttle() bool {
	if !l.exceedsPace() {
		return false
	}
	if !l.hasTimer {
		l.hasTimer = true
		l.owner.table.rateTimers.Add(rateTimer{at: l.paidUntil - l.pace.Lead, queue: l.owner})
	}
	return true
}

// ReleaseThrottled resumes the queues and groups whose rate limits allow another delivery.
func (tb *Table) ReleaseThrottled() {
	tb.Rates.expire()
	for tb.NextRateDeadline() <= tb.Clock.Now {
		switch t := tb.rateTimers.RemoveFirst(); {
		case t.isStale():
		case t.group == nil:
			t.queue.Limiter.hasTimer = false
			tb.MarkDispatchable(t.queue)
		case t.group.wakeAt == t.at: // otherwise an earlier timer has replaced this one
			t.group.wakeAt = 0
			t.queue.Limiter.groups.update(t.group)
		}
	}
}

// NextRateDeadline returns when ReleaseThrottled must run next.
func (tb *Table) NextRateDeadline() int64 {
	if len(tb.rateTimers) == 0 {
		return clock.Never
	}
	return tb.rateTimers[0].at
}

// removeRateTimers must be called before q's limiter is dropped. Its timers stay until the stale ones may be half of
// all, so that the end of a queue does not visit the timers of the others.
func (tb *Table) removeRateTimers(q *Queue) {
	tb.staleRateTimers += 1 + len(q.Limiter.groups.byID)
	if 2*tb.staleRateTimers >= len(tb.rateTimers) {
		tb.rateTimers.RemoveFunc(func(t rateTimer) bool { return t.queue == q || t.isStale() })
		tb.staleRateTimers = 0
	}
}

// rateTimer is the end of the wait of a message group or, if group is nil, of a whole queue.
type rateTimer struct {
	at    int64
	queue *Queue
	group *groupUsage
}

// Before orders timers by time.
func (t rateTimer) Before(other rateTimer) bool { return t.at < other.at }

// isStale reports whether the limiter or the group of t no longer exists.
func (t rateTimer) isStale() bool {
	return t.queue.Limiter == nil || t.group != nil && t.queue.Limiter.groups.byID[t.group.id] != t.group
}
