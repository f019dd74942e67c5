package queue

import "github.com/waybill-mq/waybill/pkg/protocol"

// Pressure is the state that package backpressure keeps for a queue.
type Pressure interface {
	// BacklogChanged is called when the result of Queue.Backlog may be changing. It must not use the queue.
	BacklogChanged()
	// IsWaiting reports whether the backlog of another queue pauses the queue's deliveries.
	IsWaiting() bool
	// WaitsFor returns the sorted routes of those queues.
	WaitsFor() []string
	// PrefersNewest reports whether the queue should deliver its newest message first, so that a recursion proceeds depth first.
	PrefersNewest() bool
}

// Pressure returns the value of SetPressure, or nil.
func (q *Queue) Pressure() Pressure { return q.pressure.Get() }

// SetPressure makes q report the changes of its backlog to p, which may be nil.
func (q *Queue) SetPressure(p Pressure) { *q.pressure.Edit() = p }

// Backpressure returns the effective option backpressure of q under the options o. It is unset for a queue that is no
// stage, unless o sets it.
func (q *Queue) Backpressure(o protocol.QueueOptions) protocol.Optional[bool] {
	if q.table.Stages.Declares(q.Name) && !o.Backpressure.IsSet {
		return protocol.Some(true)
	}
	return o.Backpressure
}

// HasBackpressure reports whether the option backpressure is in effect.
func (q *Queue) HasBackpressure() bool { return q.wantsBackpressure }

// isBackpressured reports whether q has ready messages that wait for the backlog of another queue.
func (q *Queue) isBackpressured() bool {
	return q.Pressure() != nil && q.deliverableCount() > 0 && q.Pressure().IsWaiting()
}

// WaitsFor returns the sorted routes whose backlog pauses the deliveries of q's ready messages.
func (q *Queue) WaitsFor() []string {
	if q.Pressure() == nil || q.deliverableCount() == 0 || !q.IsHalted() && !q.Pressure().IsWaiting() {
		return nil
	}
	return q.Pressure().WaitsFor()
}

// Backlog returns the number of q's messages that wait for a worker or are being stored. It omits scheduled messages
// and blocked FIFO groups. It also omits the messages that are inside a remote broker.
func (q *Queue) Backlog() int64 {
	recovering := q.recovering.Get()
	n := q.ready.Len() + recovering.Len() + int(q.fifo.Get().backlog)
	for _, list := range q.filtering.Get().deferred {
		n += list.Len()
	}
	return int64(n) + q.Staged()
}

// BlockedCount returns the number of q's messages whose FIFO groups are blocked by dead letters.
func (q *Queue) BlockedCount() int64 { return int64(q.fifo.Get().blocked) }

// Halt selects the queues of an execution that deliver nothing.
type Halt uint8

// The values of Halt.
const (
	HaltNone    Halt = iota
	HaltFeeders      // those with backpressure
	HaltAll
)

// SetHalt applies the state of q's execution.
func (q *Queue) SetHalt(h Halt) {
	if h < q.halt {
		q.table.MarkDispatchable(q)
	}
	q.halt = h
}

// IsHalted reports whether the state of q's execution prevents deliveries.
func (q *Queue) IsHalted() bool { return q.IsHaltedBy(q.halt) }

// IsHaltedBy reports whether h selects q.
func (q *Queue) IsHaltedBy(h Halt) bool {
	return h == HaltAll || h == HaltFeeders && q.wantsBackpressure
}

// HasIdleHandler reports whether q's consumers have fewer of its deliveries than they can run at once.
func (q *Queue) HasIdleHandler() bool {
	idle := 0
	for _, c := range q.Consumers {
		if !c.Draining {
			idle += c.Concurrency - c.InFlight
		}
	}
	return idle > 0
}

func (q *Queue) backlogChanged() {
	if q.Pressure() != nil {
		q.Pressure().BacklogChanged()
	}
}

// recount updates fifoState.backlog and fifoState.blocked after a change of g.
func (q *Queue) recount(g *fifoGroup) {
	backlog, blocked := g.counts()
	state := q.fifo.Edit()
	state.backlog, state.blocked = state.backlog+backlog-g.backlog, state.blocked+blocked-g.blocked
	g.backlog, g.blocked = backlog, blocked
	q.backlogChanged()
}

// counts returns the current values for g.backlog and g.blocked.
func (g *fifoGroup) counts() (backlog, blocked int32) {
	switch n := int32(g.pending.Len()); {
	case g.isBlocked():
		blocked = n
	case n > 0 && StateOf(g.pending.Peek()) != StateUnreadable:
		backlog = n
	}
	return backlog, blocked
}
