package router

import (
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// fifoGroup is a message group of a FIFO queue. Its messages are delivered in order, one at a time.
// The group does not advance while one of its entries is outstanding.
type fifoGroup struct {
	id          uint64 // see queue.groupID
	pending     readyList
	next        *broker.Entry   // the group's entry in queue.ready
	outstanding []*broker.Entry // in flight, awaiting a decision, paused or being settled
	recovering  int             // number of its entries in queue.recovering
	// blockedBy is the id of the dead letter that blocks the group, or zero; see blockedGroups.
	// redriven is that message's entry after a redrive.
	blockedBy protocol.MessageID
	redriven  *broker.Entry
}

// push adds e to the group.
func (g *fifoGroup) push(e *broker.Entry) {
	if g.isBlocked() && e.ID == g.blockedBy {
		g.redriven = e
		return
	}
	g.pending.push(e)
}

func (g *fifoGroup) isBlocked() bool { return g.blockedBy != protocol.MessageID{} }

// popNext removes and returns the entry to deliver next, or nil.
func (g *fifoGroup) popNext() *broker.Entry {
	if g.isBlocked() {
		e := g.redriven
		g.redriven = nil
		return e
	}
	e := g.pending.peek()
	if e == nil || e.OwnerState == stateUnreadable {
		return nil
	}
	return g.pending.pop()
}

// isIdle reports whether the group has no ready, outstanding or recovering entry.
func (g *fifoGroup) isIdle() bool {
	return g.next == nil && len(g.outstanding) == 0 && g.recovering == 0
}

func (g *fifoGroup) isEmpty() bool { return g.isIdle() && g.pending.size == 0 && !g.isBlocked() }

// clearOutstanding removes e from the outstanding entries.
func (g *fifoGroup) clearOutstanding(e *broker.Entry) {
	if i := slices.Index(g.outstanding, e); i >= 0 {
		g.outstanding = slices.Delete(g.outstanding, i, i+1)
	}
}

// groupID returns the id of e's group. A serial queue has a single group, 0.
func (q *queue) groupID(e *broker.Entry) uint64 {
	if q.policy.Serial {
		return 0
	}
	return e.Group
}

// groupFor returns e's group, creating it if necessary.
func (q *queue) groupFor(e *broker.Entry) *fifoGroup { return q.groupByID(q.groupID(e)) }

func (q *queue) groupByID(id uint64) *fifoGroup {
	g := q.groups[id]
	if g == nil {
		g = &fifoGroup{id: id}
		q.groups[id] = g
	}
	return g
}

// add makes e deliverable. In a FIFO queue, e first waits for the earlier entries of its group.
func (q *queue) add(e *broker.Entry) {
	if q.groups == nil {
		q.ready.push(e)
		q.shard.markDispatchable(q)
		return
	}
	g := q.groupFor(e)
	g.clearOutstanding(e)
	if q.park(e) {
		q.advanceGroup(g)
		return
	}
	if next := g.next; next != nil && e.Key < next.Key && !g.isBlocked() {
		q.removeDeliverable(next)
		g.next = nil
		g.pending.push(next)
	}
	g.push(e)
	q.advanceGroup(g)
}

// advanceGroup makes the group's first entry deliverable if the group is idle. An entry with a
// corrupt body blocks its group until an operator intervenes.
func (q *queue) advanceGroup(g *fifoGroup) {
	if !g.isIdle() {
		return
	}
	if e := g.popNext(); e != nil {
		g.next = e
		q.ready.push(e)
		q.shard.markDispatchable(q)
		return
	}
	if g.isEmpty() {
		delete(q.groups, g.id)
	}
}

// unblock resumes a group that was blocked by a dead letter.
func (q *queue) unblock(g *fifoGroup) {
	g.blockedBy = protocol.MessageID{}
	if e := g.redriven; e != nil {
		g.redriven = nil
		g.pending.push(e)
	}
	q.advanceGroup(g)
}

// markOutstanding records that e has left the ready list and may return. Its group waits for it.
func (q *queue) markOutstanding(e *broker.Entry) {
	if q.groups == nil {
		return
	}
	g := q.groupFor(e)
	if g.next == e {
		g.next = nil
	}
	if !slices.Contains(g.outstanding, e) {
		g.outstanding = append(g.outstanding, e)
	}
}

// markFinished records that e has left the queue permanently, and advances its group.
func (q *queue) markFinished(e *broker.Entry) {
	if q.groups == nil {
		return
	}
	if g := q.groups[q.groupID(e)]; g != nil {
		g.clearOutstanding(e)
		q.advanceGroup(g)
	}
}

// remove removes a deliverable, pending or parked entry. The caller must then call markOutstanding
// or markFinished.
func (q *queue) remove(e *broker.Entry) {
	removed := q.removeDeliverable(e)
	if q.groups == nil {
		return
	}
	g := q.groupFor(e)
	switch {
	case removed:
		g.next = nil
	case g.redriven == e:
		g.redriven = nil
	case g.pending.remove(e):
	default:
		q.migration.edit().parked = slices.DeleteFunc(q.migration.get().parked, func(x *broker.Entry) bool { return x == e })
	}
}

// keepGroupPosition returns an undeliverable entry to its group, so that later entries cannot
// overtake it.
func (q *queue) keepGroupPosition(e *broker.Entry) {
	if q.groups != nil {
		q.groupFor(e).pending.push(e)
	}
}

// scanUpcoming calls f for the upcoming entries, in approximate delivery order, until f returns
// false.
func (q *queue) scanUpcoming(f func(*broker.Entry) bool) {
	if !q.scanDeliverable(f) || q.groups == nil {
		return
	}
	q.ready.scan(func(e *broker.Entry) bool { return q.groups[q.groupID(e)].pending.scan(f) })
}

// removeRecovering removes e from the entries that are held back for recovery.
func (q *queue) removeRecovering(e *broker.Entry) {
	if q.recovering.edit().remove(e) && q.groups != nil {
		q.groupFor(e).recovering--
	}
}

// releaseRecovering makes the entries that are held back for recovery deliverable.
func (q *queue) releaseRecovering() {
	if q.groups == nil {
		q.ready.absorb(q.recovering.edit())
		return
	}
	for e := q.recovering.edit().pop(); e != nil; e = q.recovering.edit().pop() {
		g := q.groupFor(e)
		g.recovering--
		if !q.park(e) {
			g.push(e)
		}
		q.advanceGroup(g)
	}
}

// setPolicy applies p to the queue and regroups its messages if the ordering changed.
func (q *queue) setPolicy(p policy) {
	q.requeueDeferred()
	renumbered := q.policy.Serial != p.Serial
	if len(q.shard.blocks.byGroup) > 0 && (!p.fifo || p.onDeadLetter != protocol.DeadLetterBlock || renumbered) {
		q.shard.blocks.removeAll(q.shard, q.name)
	}
	if q.groups != nil && (!p.fifo || renumbered) {
		q.disableGroups()
	}
	requested := p
	q.policy = &requested
	q.shard.refreshSegments(q) // a FIFO queue may have to wait for messages on a previous broker
	if p.fifo {
		p.maxPriority = 0
	}
	if p.fifo && q.groups == nil {
		q.enableGroups()
	}
	q.ready.setMaxPriority(p.maxPriority)
}

// enableGroups converts the queue to FIFO. This also happens after a failover, when the queue's
// type first becomes known.
func (q *queue) enableGroups() {
	ready := q.ready
	q.ready, q.groups = priorityQueue{}, make(map[uint64]*fifoGroup)
	q.shard.blocks.applyToQueue(q)
	q.recovering.edit().scan(func(e *broker.Entry) bool {
		q.groupFor(e).recovering++
		return true
	})
	for e := range q.shard.outstandingEntries(q) {
		q.markOutstanding(e)
	}
	ready.setMaxPriority(0)
	for e := ready.pop(); e != nil; e = ready.pop() {
		q.add(e)
	}
}

// disableGroups converts a FIFO queue to a concurrent one.
func (q *queue) disableGroups() {
	groups := q.groups
	q.groups = nil
	for _, g := range groups {
		for e := g.pending.pop(); e != nil; e = g.pending.pop() {
			q.ready.push(e)
		}
	}
	q.shard.markDispatchable(q)
}

// outstandingEntries iterates over the entries of q that are paused, in flight or awaiting a
// decision, and so may return to the queue.
func (sh *shard) outstandingEntries(q *queue) func(yield func(*broker.Entry) bool) {
	return func(yield func(*broker.Entry) bool) {
		for _, e := range slices.Concat(sh.paused.entries, sh.pausedAdmin.uncommitted()) {
			if sh.queueOf(e) == q && !isScheduled(e) && !yield(e) {
				return
			}
		}
		if q.inFlight+q.deciding == 0 {
			return
		}
		for _, list := range sh.deadlines {
			for d := list.first; d != nil; d = d.next {
				if d.queue == q && !yield(d.entry) {
					return
				}
			}
		}
		for _, d := range slices.Concat(sh.overdue.deliveries, sh.decider.deliveries()) {
			if d.queue == q && !yield(d.entry) {
				return
			}
		}
	}
}

// groupCounts returns the queue type and the numbers of all groups, groups with a paused entry, and
// blocked groups.
func (q *queue) groupCounts() (kind protocol.QueueType, all, held, blocked int) {
	for _, g := range q.groups {
		if slices.ContainsFunc(g.outstanding, func(e *broker.Entry) bool { return e.OwnerState == statePaused }) {
			held++
		}
		if g.isBlocked() {
			blocked++
		}
	}
	return protocol.TypeFIFO, len(q.groups), held, blocked
}
