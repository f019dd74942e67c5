package queue

import (
	"iter"

	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/lazy"
	"github.com/waybill-mq/waybill/services/router/internal/ready"
)

// HoldForRecovery holds back a message that was replayed from the log after a failover, because a
// worker may still be handling it. FinishRecovery releases it.
func (q *Queue) HoldForRecovery(e *broker.Entry) {
	SetState(e, StateRecovering)
	q.recovering.Edit().Push(e)
	q.recoveringPriority = max(q.recoveringPriority, e.Priority)
}

// awaitsRecovery reports whether the next entry of a priority queue must wait, because an entry that is held
// back for recovery may precede it.
func (q *Queue) awaitsRecovery() bool {
	if q.ready.MaxPriority() == 0 || !q.IsRecovering() {
		return false
	}
	e := q.ready.Peek()
	return e != nil && min(e.Priority, q.ready.MaxPriority()) <= q.recoveringPriority
}

// IsRecovering reports whether any message is still held back after a failover.
func (q *Queue) IsRecovering() bool {
	held := q.recovering.Get()
	return held.Len() > 0
}

// RecoveringEntries iterates over the entries that are held back for recovery.
func (q *Queue) RecoveringEntries() iter.Seq[*broker.Entry] {
	return func(yield func(*broker.Entry) bool) { q.recovering.Edit().Scan(yield) }
}

// RemoveRecovering removes e from the entries that are held back for recovery.
func (q *Queue) RemoveRecovering(e *broker.Entry) {
	if q.recovering.Edit().Remove(e) && q.IsFIFO() {
		q.groupFor(e).recovering--
	}
}

// FinishRecovery makes the messages that are still held back after a failover deliverable.
func (q *Queue) FinishRecovery() {
	held := q.recovering.Edit()
	for e := range q.RecoveringEntries() {
		SetState(e, StateReady)
	}
	if !q.IsFIFO() {
		q.ready.Absorb(held)
	}
	for e := held.Pop(); e != nil; e = held.Pop() {
		g := q.groupFor(e)
		g.recovering--
		if !q.park(e) {
			g.push(e)
		}
		q.advanceGroup(g)
	}
	q.recovering = lazy.Value[ready.List]{}
	q.table.MarkDispatchable(q)
}
