package queue

import (
	"math"
	"slices"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue/pace"
	"github.com/waybill-mq/waybill/services/router/internal/queue/routerate"
)

// These prefixes, followed by a route, are the keys of its limits and group limits in the packages routerate and
// concurrency.
const (
	routeRateKeyPrefix = "*/"
	groupRateKeyPrefix = "groups/"
)

// SharedRates returns the limits that the named queue shares with its route in the other executions. The options of
// one execution do not change them.
func (tb *Table) SharedRates(name string) wire.SharedRates {
	o := tb.WithRouteOptions(name, &noOptions)
	shared := wire.SharedRates{RateLimit: pace.New(o.RateLimit, 0).Limit, GroupRateLimit: pace.New(o.GroupRateLimit, 0).Limit}
	if tb.sharesConcurrency {
		shared.QueueConcurrency, shared.GroupConcurrency = o.QueueConcurrency, o.GroupConcurrency
	}
	return shared
}

// joinPermits returns the member of q that enforces limit, or nil if limit is empty. It reuses the current member, which
// may be nil, so that the queue keeps its places in the lines.
func (tb *Table) joinPermits(current *routerate.Member, key string, limit protocol.RateLimit, q routerate.Queue) *routerate.Member {
	switch {
	case limit == "":
		current.Leave()
		return nil
	case current == nil:
		return tb.Permits.Join(key, limit, q)
	}
	current.SetLimit(limit)
	return current
}

// IsIssuerUnavailable reports whether the queue cannot deliver because the shard that issues the permits of a shared rate
// limit does not reply.
func (l *Limiter) IsIssuerUnavailable() bool {
	return l != nil && (l.permits.IsIssuerUnavailable() || l.groups.permits.IsIssuerUnavailable())
}

// expectsPermit reports whether the queue keeps its reserved slots; see routerate.Member.ExpectsPermit.
func (l *Limiter) expectsPermit() bool {
	return l != nil && (l.permits.ExpectsPermit() || l.groups.permits.ExpectsPermit())
}

// lacksPermit reports whether the shared rate_limit prevents a delivery now. The queue is dispatched again in its turn.
func (l *Limiter) lacksPermit() bool { return l != nil && l.permits != nil && !l.permits.Admit(0) }

// lacksGroupPermit reports whether the shared group_rate_limit prevents the delivery of e, for which a consumer is free.
// If the group starts to wait, it is held, and the queue is dispatched again for its other groups.
func (l *Limiter) lacksGroupPermit(e *broker.Entry) bool {
	if l == nil || l.groups.permits == nil {
		return false
	}
	gl, id := &l.groups, l.owner.GroupID(e)
	wasWaiting := gl.permits.IsWaiting(id)
	if gl.permits.Admit(id) {
		return false
	}
	if !wasWaiting && gl.permits.IsWaiting(id) {
		gl.update(gl.usage(id))
		l.owner.table.MarkDispatchable(l.owner)
	}
	return true
}

// permitQueue implements routerate.Queue for rate_limit.
type permitQueue struct{ *Queue }

func (q permitQueue) HasWork(uint64) bool {
	return !q.paused && q.deliverableCount() > 0 && len(q.Consumers) > 0
}

func (q permitQueue) HasFreeWorker() bool {
	// A queue that has just delivered must not wait for a shared slot yet. It would pass the queues that wait for a permit.
	needsOnlySlot := func(c *Consumer) bool { return c.shared != nil && c.InFlight < c.Concurrency }
	if q.LastDispatch.At == q.table.Clock.Now && slices.ContainsFunc(q.Consumers, needsOnlySlot) {
		return true
	}
	next := q.nextConsumer
	c := q.reserveConsumer(new(broker.Entry), q.table.Clock.Now, nil) // without prefetch, any entry gives the same result
	q.nextConsumer = next                                             // the consumer keeps its turn for the delivery
	return c != nil
}

func (q permitQueue) Backlog(uint64) int {
	if q.IsRemote() { // the shard has only the messages of the prefetch window
		return math.MaxInt32
	}
	return int(q.ReadyCount())
}

func (q permitQueue) Schedule(uint64) { q.table.MarkDispatchable(q.Queue) }

// IsScheduled also keeps the turn of a queue that expects the permit of a group, so that the two permits meet.
func (q permitQueue) IsScheduled() bool {
	return q.inRound || q.Limiter != nil && q.Limiter.groups.permits.ExpectsPermit()
}

// groupPermitQueue implements routerate.Queue for group_rate_limit.
type groupPermitQueue struct{ *Queue }

func (q groupPermitQueue) HasWork(group uint64) bool {
	return !q.paused && q.Backlog(group) > 0 && len(q.Consumers) > 0
}

func (groupPermitQueue) HasFreeWorker() bool { return true } // see lacksGroupPermit

func (q groupPermitQueue) Backlog(group uint64) int {
	group = q.listedGroup(group)
	n := q.ready.GroupLen(group)
	for _, list := range q.filtering.Get().deferred {
		n += list.GroupLen(group)
	}
	return n
}

// Schedule releases a group that has stopped waiting, and returns the turn that it had when it was held.
func (q groupPermitQueue) Schedule(group uint64) {
	gl := &q.Limiter.groups
	gl.update(gl.usage(group))
	group = q.listedGroup(group)
	q.ready.RestoreGroupTurn(group)
	for _, list := range q.filtering.Get().deferred {
		list.RestoreGroupTurn(group)
	}
	q.table.MarkDispatchable(q.Queue)
}

func (q groupPermitQueue) IsScheduled() bool { return q.inRound }
