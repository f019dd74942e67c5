package queue

import (
	"iter"

	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue/ready"
)

// recovery holds the entries that were replayed after a failover, until the workers have reported which of
// them are in flight.
type recovery struct{ recovering lazy[recoveringList] }

type recoveringList struct {
	ready.List

	priority uint8 // the highest among the entries that were added
}

// HoldForRecovery holds back a message that was replayed from the log after a failover, because a
// worker may still be handling it. FinishRecovery releases it.
func (r *recovery) HoldForRecovery(e *broker.Entry) {
	markRecovering(e)
	held := r.recovering.Edit()
	held.Push(e)
	held.priority = max(held.priority, e.Priority)
}

// awaitsRecovery reports whether the next entry of a priority queue must wait, because an entry that is held
// back for recovery may precede it.
func (q *Queue) awaitsRecovery() bool {
	if q.ready.MaxPriority() == 0 || !q.IsRecovering() {
		return false
	}
	e := q.ready.Peek()
	return e != nil && min(e.Priority, q.ready.MaxPriority()) <= q.recovering.Get().priority
}

// IsRecovering reports whether any message is still held back after a failover.
func (r *recovery) IsRecovering() bool {
	held := r.recovering.Get()
	return held.Len() > 0
}

// RecoveringEntries iterates over the entries that are held back for recovery.
func (r *recovery) RecoveringEntries() iter.Seq[*broker.Entry] {
	return func(yield func(*broker.Entry) bool) { r.recovering.Edit().Scan(yield) }
}

// RemoveRecovering removes e from the entries that are held back for recovery.
func (q *Queue) RemoveRecovering(e *broker.Entry) {
	q.backlogChanged()
	if q.recovering.Edit().Remove(e) && q.IsFIFO() {
		q.groupFor(e).recovering--
	}
}

// FinishRecovery makes the messages that are still held back after a failover deliverable.
func (q *Queue) FinishRecovery() {
	held := q.recovering.Edit()
	for e := range q.RecoveringEntries() {
		MarkReady(e)
	}
	if !q.IsFIFO() {
		q.ready.Absorb(&held.List)
	}
	for e := held.Pop(); e != nil; e = held.Pop() {
		g := q.groupFor(e)
		g.recovering--
		if !q.park(e) {
			g.push(e)
		}
		q.advanceGroup(g)
	}
	q.recovery = recovery{}
	q.table.MarkDispatchable(q)
}
