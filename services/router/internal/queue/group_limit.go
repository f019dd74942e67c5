package queue

import (
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue/concurrency"
	"github.com/waybill-mq/waybill/services/router/internal/queue/pace"
	"github.com/waybill-mq/waybill/services/router/internal/queue/routerate"
)

// groupLimiter enforces group_concurrency and group_rate_limit in concurrent and FIFO queues. It holds the entries of
// a group that has reached a limit in their lists, so that other groups pass them.
type groupLimiter struct {
	owner       *Queue
	pace        pace.Pace           // of the queue's own limit
	permits     *routerate.Member   // of the limit that all executions share, or nil
	concurrency int                 // of the queue's own limit; 0 if unlimited
	handlers    *concurrency.Member // of the group_concurrency that all executions share, or nil
	floor       int64               // the paidUntil that a previous owner of the shard may have left for any group, or 0
	byID        map[uint64]*groupUsage
}

// groupUsage is the part of its limits that a message group uses. It is deleted once the group uses none.
type groupUsage struct {
	id        uint64 // see Queue.GroupID
	paidUntil int64  // see pace.Pace
	chargedAt int64  // start of the latest delivery
	keepUntil int64  // a group that was just released keeps its state, so that it can use the slack of its pace
	wakeAt    int64  // time of its timer, or 0
	running   int32  // deliveries in flight; counted only for group_concurrency
	isHeld    bool
}

func (gl *groupLimiter) isLimited() bool {
	return gl.limitsRate() || gl.concurrency > 0 || gl.handlers != nil
}

// isAtConcurrency reports whether the queue's own or the shared group_concurrency holds g back.
func (gl *groupLimiter) isAtConcurrency(g *groupUsage) bool {
	return gl.concurrency > 0 && int(g.running) >= gl.concurrency || gl.handlers.IsWaiting(g.id)
}

func (gl *groupLimiter) limitsRate() bool { return gl.pace.Interval > 0 || gl.permits != nil }

// open continues the waits that began under the previous limits, and counts the deliveries in flight.
func (gl *groupLimiter) open(previous map[uint64]*groupUsage) {
	if !gl.isLimited() {
		return
	}
	q := gl.owner
	gl.byID = make(map[uint64]*groupUsage)
	for id, old := range previous {
		g := gl.usage(id)
		g.paidUntil = max(g.paidUntil, min(old.paidUntil, gl.pace.Exhausted(q.table.Clock.Now)))
		gl.update(g)
	}
	if q.InFlight() > 0 {
		for _, e := range q.table.Tracker.EntriesInFlight(q) {
			gl.addRunning(e, 1)
		}
	}
}

// inherited returns the paidUntil that a previous owner of the shard has left for a group, or 0 if that has passed.
func (gl *groupLimiter) inherited(id uint64) int64 {
	tb := gl.owner.table
	if floor := max(gl.floor, tb.Rates.groupFloor(gl, id)); floor > tb.Clock.Now {
		return floor
	}
	return 0
}

// usage returns the state of a group, creating it if necessary. The caller must then call update.
func (gl *groupLimiter) usage(id uint64) *groupUsage {
	g := gl.byID[id]
	if g == nil {
		g = &groupUsage{id: id, paidUntil: gl.inherited(id)}
		gl.byID[id] = g
	}
	return g
}

// holds reports whether e's group has reached a limit.
func (gl *groupLimiter) holds(e *broker.Entry) bool {
	id := gl.owner.GroupID(e)
	g := gl.byID[id]
	if g == nil && gl.inherited(id) != 0 {
		g = gl.usage(id)
		gl.update(g)
	}
	return g != nil && g.isHeld
}

// addRunning counts n more deliveries of e's group as in flight.
func (gl *groupLimiter) addRunning(e *broker.Entry, n int32) {
	if gl.concurrency > 0 {
		g := gl.usage(e.Group)
		g.running += n
		gl.update(g)
	}
}

// charge counts a delivery of e toward the rate limit of its group. See pace.Pace.Reserve for reservedAt.
func (gl *groupLimiter) charge(e *broker.Entry, reservedAt int64) {
	gl.permits.Spend(gl.owner.GroupID(e))
	if gl.pace.Interval > 0 {
		g, now := gl.usage(gl.owner.GroupID(e)), gl.owner.table.Clock.Now
		g.paidUntil, g.chargedAt = gl.pace.Charge(gl.pace.Reserve(g.paidUntil, reservedAt), now), now
		gl.update(g)
	}
}

// refund reverses charge for a delivery that began at the given time, unless its group has had a later one.
func (gl *groupLimiter) refund(e *broker.Entry, started int64) {
	gl.permits.Refund(gl.owner.GroupID(e), started)
	if g := gl.byID[gl.owner.GroupID(e)]; g != nil && g.paidUntil != 0 && g.chargedAt == started {
		g.paidUntil -= gl.pace.Interval
		gl.update(g)
	}
}

// update holds or releases g's entries after its usage or the time has changed. It then sets g's timer or deletes g.
func (gl *groupLimiter) update(g *groupUsage) {
	tb := gl.owner.table
	now, wakeAt := tb.Clock.Now, g.paidUntil-gl.pace.Lead
	if isHeld := now < wakeAt || gl.permits.IsWaiting(g.id) || gl.isAtConcurrency(g); isHeld != g.isHeld {
		g.isHeld = isHeld
		if gl.setHeld(g.id, isHeld) && !isHeld {
			g.keepUntil = now + gl.pace.Slack
			tb.MarkDispatchable(gl.owner)
		}
	}
	if now >= wakeAt {
		wakeAt = max(g.paidUntil, g.keepUntil)
	}
	switch {
	case now >= wakeAt && g.running == 0 && !g.isHeld:
		g.wakeAt = 0
		delete(gl.byID, g.id)
	case now < wakeAt && (g.wakeAt == 0 || wakeAt < g.wakeAt):
		g.wakeAt = wakeAt
		tb.rateTimers.Add(rateTimer{at: wakeAt, queue: gl.owner, group: g})
	}
}

// listedGroup returns the group under which q lists the next entry with the given GroupID. They differ in a serial queue.
func (q *Queue) listedGroup(id uint64) uint64 {
	if g := q.groups[id]; g != nil && g.next != nil {
		return g.next.Group
	}
	return id
}

// setHeld holds or releases the ready and deferred entries of a group, and reports whether it has any.
func (gl *groupLimiter) setHeld(id uint64, isHeld bool) bool {
	q := gl.owner
	id = q.listedGroup(id)
	hasEntries := q.ready.SetHeld(id, isHeld)
	for _, list := range q.filtering.Get().deferred {
		hasEntries = list.SetHeld(id, isHeld) || hasEntries
	}
	if q.Jobs == nil {
		return hasEntries
	}
	for _, fq := range q.Jobs.byFunction {
		if fq.SetHeld(id, isHeld) {
			hasEntries = true
			q.Jobs.updateActive(fq)
		}
	}
	return hasEntries
}

// heldCount returns the number of entries that wait for a limit of their group. It omits jobs without a worker.
func (l *Limiter) heldCount() int {
	if !l.limitsGroups() {
		return 0
	}
	q := l.owner
	n := q.ready.Held()
	for _, list := range q.filtering.Get().deferred {
		n += list.Held()
	}
	if q.Jobs == nil {
		return n
	}
	for _, fq := range q.Jobs.byFunction {
		if len(fq.Consumers) > 0 {
			n += fq.Held()
		}
	}
	return n
}

// limitsGroups reports whether l enforces group_concurrency or group_rate_limit.
func (l *Limiter) limitsGroups() bool { return l != nil && l.groups.isLimited() }

// BeginDelivery counts a delivery of e as in flight.
func (q *Queue) BeginDelivery(e *broker.Entry) {
	q.inFlight++
	if q.Limiter != nil {
		q.Limiter.beginHandler(e)
	}
}

// EndDelivery reverses BeginDelivery.
func (q *Queue) EndDelivery(e *broker.Entry) {
	q.inFlight--
	if q.Limiter != nil {
		q.Limiter.endHandler(e)
	}
}
