package queue

// Gate is a reason for which a whole queue delivers nothing. The dispatch, the status of executions, the stall reports and the
// metrics all use the first gate that is closed.
type Gate uint8

// The gates, in their order.
const (
	GateOpen         Gate = iota // none is closed
	GatePaused                   // by an operator
	GateHeld                     // during an operator's request, such as a purge
	GateFollowUps                // the follow-ups of its handlers are refused
	GateBroker                   // its broker is not connected, or refuses its messages
	GateHalted                   // its execution has failed or was cancelled
	GateBackpressure             // a queue that it feeds has a large backlog
	GateWorker                   // it has no consumer
	GateRoom                     // its execution may not grow
	GateBusy                     // it waits for work in progress, such as a transfer, a recovery or retry decisions
	GateRate                     // its rate limit is used up
	GateConcurrency              // its route has reached a concurrency limit, in its execution or in all of them
)

// IsByDesign reports whether the messages behind g are meant to wait, so that their queue is not stalled.
func (g Gate) IsByDesign() bool {
	return g == GatePaused || g == GateHeld || g == GateRate || g == GateConcurrency || g.IsFlowControl()
}

// IsFlowControl reports whether the queue's execution holds the messages back, so that more workers would not help.
func (g Gate) IsFlowControl() bool { return g == GateHalted || g == GateBackpressure || g == GateRoom }

// Gatekeepers is the part of a shard that closes the gates whose state is outside the queue.
type Gatekeepers interface {
	// RefusalOf returns why the follow-ups of q's handlers cannot be stored now, or nil.
	RefusalOf(q *Queue) error
	// IsBusy reports whether q has too many outcomes in progress.
	IsBusy(q *Queue) bool
	// ApplyBackpressure and ApplyRoom report whether their gate prevents the next delivery. If so, q is dispatched again when
	// that may have changed.
	ApplyBackpressure(q *Queue) bool
	ApplyRoom(q *Queue) bool
}

// Gate returns the first gate that is closed, without changing anything.
func (q *Queue) Gate() Gate { return q.firstGate(false) }

// firstGate is the list of gates. For a dispatch, it updates the gates that depend on the next delivery, and starts their timers.
// A dispatch also passes the two gates that describe the queue's surroundings: it may already have messages from its broker,
// and it sorts its messages without a consumer.
func (q *Queue) firstGate(isDispatch bool) Gate {
	switch tb := q.table; {
	case q.paused:
		return GatePaused
	case q.IsSuspended():
		return GateHeld
	case tb == nil:
		return GateWorker
	case tb.Shard.RefusalOf(q) != nil:
		return GateFollowUps
	case !isDispatch && (tb.Remote.OutboxErr(q) != nil || tb.Remote.PendingBrokerOf(q.Name) != ""):
		return GateBroker
	case q.IsHalted():
		return GateHalted
	case isDispatch && tb.Shard.ApplyBackpressure(q), !isDispatch && q.isBackpressured():
		return GateBackpressure
	case !isDispatch && q.Jobs == nil && len(q.Consumers) == 0 && q.ConsumerCount() == 0:
		return GateWorker
	case isDispatch && tb.Shard.ApplyRoom(q), q.AwaitsRoom:
		return GateRoom
	case q.IsHeld(), q.IsBeingRevised(), q.awaitsRecovery(), tb.Shard.IsBusy(q), tb.Remote.Blocks(q):
		return GateBusy
	case isDispatch && q.Limiter.throttle(), !isDispatch && q.Limiter.IsThrottled():
		return GateRate
	case isDispatch && q.atConcurrencyLimit(), !isDispatch && q.awaitsConcurrency():
		return GateConcurrency
	default:
		return GateOpen
	}
}
