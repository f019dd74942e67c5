package queue

import (
	"math"
	"slices"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue/pace"
)

// updateRouteRate connects l to the permits of its route_rate_limit. The queue keeps its place in the line unless the
// limit now comes from another scope.
func (l *Limiter) updateRouteRate() {
	q := l.owner
	if l.route != nil && (l.routeLimit == "" || l.route.Key() != routeRateKey(q)) {
		l.route.Leave()
		l.route = nil
	}
	switch {
	case l.route != nil:
		l.route.SetLimit(l.routeLimit)
	case l.routeLimit != "":
		l.route = q.table.Permits.Join(routeRateKey(q), l.routeLimit, permitQueue{q})
	}
}

func routeRateKey(q *Queue) string { return scope.AllExecutions + "/" + RouteOf(q.Name) }

// SharedRates returns the rate limits that the named queue shares with its route in the other executions.
func (tb *Table) SharedRates(name string) wire.SharedRates {
	o := tb.WithRouteOptions(name, &noOptions)
	return wire.SharedRates{RateLimit: pace.New(o.RateLimit, 0).Limit, GroupRateLimit: pace.New(o.GroupRateLimit, 0).Limit}
}

// IsIssuerUnavailable reports whether the queue cannot deliver because the shard that issues the permits of its
// route_rate_limit does not reply.
func (l *Limiter) IsIssuerUnavailable() bool { return l.limitsRoute() && l.route.IsIssuerUnavailable() }

// expectsPermit reports whether the queue keeps its reserved slots; see routerate.Member.ExpectsPermit.
func (l *Limiter) expectsPermit() bool { return l.limitsRoute() && l.route.ExpectsPermit() }

// lacksPermit reports whether route_rate_limit prevents a delivery now. The queue is dispatched again in its turn.
func (l *Limiter) lacksPermit() bool { return l.limitsRoute() && !l.route.Admit() }

func (l *Limiter) limitsRoute() bool { return l != nil && l.route != nil }

// permitQueue implements routerate.Queue.
type permitQueue struct{ *Queue }

func (q permitQueue) HasWork() bool {
	return !q.paused && q.deliverableCount() > 0 && len(q.Consumers) > 0
}

func (q permitQueue) HasFreeWorker() bool {
	// A queue that has just delivered must not wait for a shared slot yet. It would pass the queues that wait for a permit.
	needsOnlySlot := func(c *Consumer) bool { return c.shared != nil && c.InFlight < c.Concurrency }
	if q.LastDispatch.At == q.table.Clock.Now && slices.ContainsFunc(q.Consumers, needsOnlySlot) {
		return true
	}
	next := q.nextConsumer
	c := q.pickConsumer(new(broker.Entry), q.table.Clock.Now) // without prefetch, any entry gives the same result
	q.nextConsumer = next                                     // the consumer keeps its turn for the delivery
	return c != nil
}

func (q permitQueue) Backlog() int {
	if q.IsRemote() { // the shard has only the messages of the prefetch window
		return math.MaxInt32
	}
	return int(q.ReadyCount())
}

func (q permitQueue) Schedule() { q.table.MarkDispatchable(q.Queue) }

func (q permitQueue) IsScheduled() bool { return q.inRound }
