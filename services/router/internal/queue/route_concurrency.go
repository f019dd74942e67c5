package queue

import (
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue/concurrency"
)

// RouteOfLimit returns the route of a key in package concurrency.
func RouteOfLimit(key string) string {
	_, route, _ := strings.Cut(key, "/")
	return route
}

// ShareConcurrency makes the queue_concurrency and group_concurrency of stages and of */ROUTE span all executions. Before
// the call, they apply to each execution. It may be called again.
func (tb *Table) ShareConcurrency() {
	if tb.sharesConcurrency {
		return
	}
	tb.sharesConcurrency = true
	for _, queues := range tb.byRoute {
		for q := range queues {
			if q.Policy.LimitsConcurrency() {
				tb.updateLimiter(q)
			}
		}
	}
}

// SharesConcurrency reports whether ShareConcurrency has been called.
func (tb *Table) SharesConcurrency() bool { return tb.sharesConcurrency }

// sharedConcurrency connects a queue to the concurrency limits that all executions of its route share. A delivery takes
// the permit of its group, then that of the route, and then a worker's slot. That fixed order prevents deadlocks.
type sharedConcurrency struct {
	route, groups *concurrency.Member // nil without the limit
	isSerial      bool                // the value with which groups has counted the deliveries; see Queue.GroupID
	// passedGates reports whether the queue's latest dispatch has found all gates open.
	passedGates bool
}

// join applies the limits to q. It keeps the current members, so that the queue keeps its places in the lines.
func (sc *sharedConcurrency) join(q *Queue, limits wire.SharedRates) {
	if isSerial := q.Policy.Serial.Value; isSerial != sc.isSerial {
		sc.groups.Leave()
		sc.groups, sc.isSerial = nil, isSerial
	}
	route := RouteOf(q.Name)
	sc.route = q.joinConcurrency(sc.route, routeRateKeyPrefix+route, limits.QueueConcurrency, routeTurns{q})
	sc.groups = q.joinConcurrency(sc.groups, groupRateKeyPrefix+route, limits.GroupConcurrency, groupTurns{q})
}

// turns is a concurrency.Queue that assigns the entries to the groups of its limit.
type turns interface {
	concurrency.Queue
	groupOf(e *broker.Entry) uint64
}

// joinConcurrency is like Table.joinPermits for a concurrency limit. A new member counts the deliveries in flight.
func (q *Queue) joinConcurrency(current *concurrency.Member, key string, limit int, t turns) *concurrency.Member {
	switch {
	case limit == 0:
		current.Leave()
		return nil
	case current != nil:
		current.SetLimit(limit)
		return current
	}
	m := q.table.Concurrency.Join(key, limit, t)
	if q.InFlight() > 0 {
		for _, e := range q.table.Tracker.EntriesInFlight(q) {
			m.Begin(t.groupOf(e))
		}
	}
	return m
}

func (sc *sharedConcurrency) leave() {
	sc.route.Leave()
	sc.groups.Leave()
}

// HasSharedConcurrency reports whether the queue's handlers need the permits of a limit that all executions share.
func (l *Limiter) HasSharedConcurrency() bool {
	return l != nil && (l.handlers.route != nil || l.handlers.groups != nil)
}

// IsConcurrencyUnavailable reports whether the queue waits for a shared concurrency limit that issues no permits.
func (l *Limiter) IsConcurrencyUnavailable() bool {
	return l != nil && (l.handlers.route.IsIssuerUnavailable() || l.handlers.groups.IsIssuerUnavailable())
}

// beginHandler counts a delivery of e toward the concurrency limits.
func (l *Limiter) beginHandler(e *broker.Entry) {
	l.handlers.route.Begin(0)
	l.handlers.groups.Begin(l.owner.GroupID(e))
	l.groups.addRunning(e, 1)
}

// endHandler reverses beginHandler.
func (l *Limiter) endHandler(e *broker.Entry) {
	l.handlers.route.End(0)
	l.handlers.groups.End(l.owner.GroupID(e))
	l.groups.addRunning(e, -1)
}

// KeepPermits keeps the shared permits of e's delivery, which is about to end although its handler may still run. The
// caller must call release once, when the handler has stopped. release is nil if the queue has no shared limit.
func (l *Limiter) KeepPermits(e *broker.Entry) (release func()) {
	if !l.HasSharedConcurrency() {
		return nil
	}
	releaseRoute, releaseGroup := l.handlers.route.Keep(0), l.handlers.groups.Keep(l.owner.GroupID(e))
	return func() {
		releaseRoute()
		releaseGroup()
	}
}

// noteDispatch records whether a dispatch has passed the gates, and has the queue's unused permits reviewed after it.
func (l *Limiter) noteDispatch(passedGates bool) {
	if l != nil {
		l.handlers.passedGates = passedGates
		l.handlers.route.Review()
		l.handlers.groups.Review()
	}
}

// admitsHandler reports whether the queue has the shared permits for a delivery of e. If e's group starts to wait, it is
// held, and the queue is dispatched again for its other groups.
func (l *Limiter) admitsHandler(e *broker.Entry) bool {
	groups, id := l.handlers.groups, l.owner.GroupID(e)
	wasWaiting := groups.IsWaiting(id)
	if groups.Admit(id) {
		return l.handlers.route.Admit(0)
	}
	if !wasWaiting && groups.IsWaiting(id) {
		l.groups.update(l.groups.usage(id))
		l.owner.table.MarkDispatchable(l.owner)
	}
	return false
}

// awaitsConcurrency reports whether a concurrency limit of the whole route, or of this execution's part of it, prevents a
// delivery now.
func (q *Queue) awaitsConcurrency() bool {
	if q.atConcurrencyLimit() {
		return RouteOf(q.Name) != ""
	}
	return q.Limiter != nil && q.Limiter.handlers.route.IsWaiting(0) && !q.Limiter.handlers.route.IsIssuerUnavailable()
}

// HoldsForConcurrency reports whether a group has ready messages that wait for its group_concurrency.
func (l *Limiter) HoldsForConcurrency() bool {
	if l.heldCount() == 0 {
		return false
	}
	gl := &l.groups
	if !gl.limitsRate() {
		return true
	}
	for id, g := range gl.byID {
		if gl.isAtConcurrency(g) && (groupPermitQueue{l.owner}).Backlog(id) > 0 {
			return true
		}
	}
	return false
}

// awaitsCommonResource reports whether q, which has a message and its permits, waits only for something that the other
// executions would wait for too. Returning the permits would then gain nothing, and could starve q.
func (q *Queue) awaitsCommonResource() bool {
	l := q.Limiter
	if !l.handlers.passedGates || q.paused || q.table.Draining {
		return false
	}
	isBusy := func(c *Consumer) bool {
		return c.shared != nil && !c.Draining && c.Concurrency > 0 && (c.claim.isWaiting() || c.InFlight >= c.Concurrency)
	}
	return q.loading > 0 || q.awaitsLoad || l.handlers.route.IsWaiting(0) || l.permits.IsWaiting(0) || slices.ContainsFunc(q.Consumers, isBusy)
}

// isAboutToDeliver implements concurrency.Queue.IsScheduled. A queue that expects the permit of a rate limit counts, so that
// both kinds of permit meet.
func (q *Queue) isAboutToDeliver() bool {
	return !q.table.Draining && (q.inRound || q.Limiter.expectsPermit())
}

// routeTurns implements concurrency.Queue for queue_concurrency.
type routeTurns struct{ *Queue }

func (routeTurns) groupOf(*broker.Entry) uint64 { return 0 }
func (q routeTurns) Backlog(uint64) int         { return q.deliverableCount() }
func (q routeTurns) Schedule()                  { q.table.MarkDispatchable(q.Queue) }
func (q routeTurns) IsScheduled() bool          { return q.isAboutToDeliver() }
func (q routeTurns) OnTurn(uint64)              { q.Schedule() }

func (q routeTurns) KeepsTurn(uint64) bool {
	return q.deliverableCount() > 0 && q.awaitsCommonResource()
}

// groupTurns implements concurrency.Queue for group_concurrency.
type groupTurns struct{ *Queue }

func (q groupTurns) groupOf(e *broker.Entry) uint64 { return q.GroupID(e) }
func (q groupTurns) Backlog(group uint64) int       { return groupPermitQueue(q).Backlog(group) }
func (q groupTurns) Schedule()                      { q.table.MarkDispatchable(q.Queue) }
func (q groupTurns) IsScheduled() bool              { return q.isAboutToDeliver() }
func (q groupTurns) OnTurn(group uint64)            { groupPermitQueue(q).Schedule(group) }

func (q groupTurns) KeepsTurn(group uint64) bool {
	gl := &q.Limiter.groups
	if g := gl.byID[group]; g != nil && g.isHeld { // the group's shared rate limit would hold any other execution too
		return gl.permits.IsWaiting(group) && !q.paused && !q.table.Draining
	}
	return q.Backlog(group) > 0 && q.awaitsCommonResource()
}
