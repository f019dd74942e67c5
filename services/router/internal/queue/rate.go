package queue

import (
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

// pace spaces deliveries so that at most N of them start in any period P. It is the generic cell rate
// algorithm, whose only state is the earliest time of the next delivery. The zero value is no limit.
//
// A delivery that starts up to slack late does not postpone the later ones, so timer latency costs no
// throughput. N+1 deliveries therefore span at least N×interval − slack, which is P or more. See
// docs/decisions/0037-rate-limits.md.
type pace struct {
	limit    protocol.RateLimit
	interval int64
	slack    int64
}

func newPace(limit protocol.RateLimit) pace {
	count, period, ok := limit.Parse()
	if !ok {
		return pace{}
	}
	n, slack := int64(count), int64(period/100)
	return pace{limit: limit, interval: (int64(period) + slack + n - 1) / n, slack: slack}
}

// next returns the earliest time of the delivery after one that starts now. notBefore is the previous
// result. If it is 0, the previous deliveries are unknown and may have used up the slack.
func (p pace) next(notBefore, now int64) int64 {
	if p.interval == 0 {
		return 0
	}
	if notBefore == 0 {
		return now + p.interval
	}
	return max(notBefore, now-p.slack) + p.interval
}

// RateLimiter enforces the rate limits of one queue. A queue without limits has a nil RateLimiter, on which
// the exported methods may be called. Each FIFO group has its own notBefore. All times are clock.Clock values.
type RateLimiter struct {
	owner        *Queue
	queue, group pace
	notBefore    int64 // earliest time of the queue's next delivery, or 0
	// queueFloor and groupFloor are the ends of the intervals that a previous owner of the shard may
	// have started, or 0.
	queueFloor, groupFloor int64
	hasTimer               bool
	waitingGroups          int // groups that have a timer
}

// Limits returns the limits that l enforces.
func (l *RateLimiter) Limits() wire.RateLimits {
	if l == nil {
		return wire.RateLimits{}
	}
	return wire.RateLimits{RateLimit: l.queue.limit, GroupRateLimit: l.group.limit}
}

// updateLimiter replaces q.Limiter if the limits of q.Policy have changed. A wait that has begun continues,
// but for at most one interval of the new limit.
func (tb *Table) updateLimiter(q *Queue) {
	p := q.Policy
	if q.Limiter == nil && p.RateLimit+p.GroupRateLimit == "" {
		return
	}
	l := &RateLimiter{owner: q, queue: newPace(p.RateLimit)}
	if p.FIFO {
		l.group = newPace(p.GroupRateLimit)
	}
	if q.Limiter.Limits() == l.Limits() {
		return
	}
	l.queueFloor, l.groupFloor = tb.Rates.floors(l)
	if q.Limiter != nil {
		l.notBefore = min(q.Limiter.notBefore, l.queue.next(0, tb.Clock.Now))
		tb.removeRateTimers(q)
	}
	if q.Limiter = l; l.queue.interval+l.group.interval == 0 {
		q.Limiter = nil
	}
	for _, g := range q.groups {
		g.notBefore, g.hasTimer = min(g.notBefore, l.group.next(0, tb.Clock.Now)), false
		q.advanceGroup(g)
	}
	tb.MarkDispatchable(q)
}

// charge counts a delivery of e.
func (l *RateLimiter) charge(e *broker.Entry) {
	q, now := l.owner, l.owner.table.Clock.Now
	l.notBefore = l.queue.next(l.notBefore, now)
	if g := q.groups[q.GroupID(e)]; g != nil {
		g.notBefore = l.group.next(g.notBefore, now)
	}
}

// Refund stops counting the delivery of e that began at the given time, because it was declined or certainly
// reached no worker. The latter is common for the first delivery to a worker that is still subscribing.
func (l *RateLimiter) Refund(e *broker.Entry, started int64) {
	if l == nil {
		return
	}
	q := l.owner
	if l.notBefore != 0 && started == q.LastDispatch.At { // otherwise the next delivery would follow a later one too closely
		l.notBefore, l.hasTimer = l.notBefore-l.queue.interval, false
	}
	if g := q.groups[q.GroupID(e)]; g != nil && g.notBefore != 0 {
		g.notBefore -= l.group.interval
	}
}

// IsThrottled reports whether the rate limit of the whole queue prevents a delivery now.
func (l *RateLimiter) IsThrottled() bool {
	return l != nil && l.owner.table.Clock.Now < max(l.notBefore, l.queueFloor)
}

// HasThrottledMessages reports whether a rate limit currently holds back the queue or one of its groups.
func (l *RateLimiter) HasThrottledMessages() bool {
	return l != nil && (l.waitingGroups > 0 || l.IsThrottled())
}

// throttle is like IsThrottled, and also schedules the queue's next dispatch.
func (l *RateLimiter) throttle() bool {
	if !l.IsThrottled() {
		return false
	}
	if !l.hasTimer {
		l.hasTimer = true
		l.owner.table.rateTimers.Add(rateTimer{at: max(l.notBefore, l.queueFloor), queue: l.owner})
	}
	return true
}

// throttleGroup reports whether g must wait for its rate limit, and schedules the end of the wait. An empty
// group also waits, so that its next message cannot start early.
func (l *RateLimiter) throttleGroup(g *fifoGroup) bool {
	tb, until := l.owner.table, g.notBefore
	if !g.isEmpty() {
		until = max(until, l.groupFloor, tb.Rates.groupFloor(l, g.id))
	}
	if tb.Clock.Now >= until {
		return false
	}
	if !g.hasTimer {
		g.hasTimer = true
		l.waitingGroups++
		tb.rateTimers.Add(rateTimer{at: until, queue: l.owner, group: g})
	}
	return true
}

// ReleaseThrottled resumes the queues and groups whose rate limits allow another delivery.
func (tb *Table) ReleaseThrottled() {
	tb.Rates.expire()
	for tb.NextRateDeadline() <= tb.Clock.Now {
		t := tb.rateTimers.RemoveFirst()
		q, g := t.queue, t.group
		if g == nil {
			q.Limiter.hasTimer = false
			tb.MarkDispatchable(q)
			continue
		}
		g.hasTimer = false
		q.Limiter.waitingGroups--
		if q.groups[g.id] == g { // otherwise the group was deleted or the queue was regrouped
			q.advanceGroup(g)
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

func (tb *Table) removeRateTimers(q *Queue) {
	tb.rateTimers.RemoveFunc(func(t rateTimer) bool { return t.queue == q })
}

// rateTimer is the end of the wait of a FIFO group or, if group is nil, of a whole queue.
type rateTimer struct {
	at    int64
	queue *Queue
	group *fifoGroup
}

// Before orders timers by time.
func (t rateTimer) Before(other rateTimer) bool { return t.at < other.at }
