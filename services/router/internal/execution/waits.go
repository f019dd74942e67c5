package execution

import (
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// A wait for a signal does not keep an execution with a failed item running, because that item may have been meant to
// request the signal. The failed execution keeps the wait and does not expire, and the end of the wait resumes it.

// waitsOf returns protocol.ExecutionStatus.WaitsFor, and reports whether r has work that waits for nothing but a free handler.
func (ct *counter) waitsOf(r *run) (reasons []protocol.WaitReason, isMoving bool) {
	if r.State.HasEnded() {
		if ct.waitsForSignals(r) > 0 {
			reasons = append(reasons, protocol.WaitSignal)
		}
		return reasons, false
	}
	isMoving = ct.Joins.IsReleasing(r.id)
	for _, name := range r.queues {
		reason, hasWork := ct.waitOf(r, name)
		if isMoving = isMoving || hasWork; reason != "" && !slices.Contains(reasons, reason) {
			reasons = append(reasons, reason)
		}
	}
	if ct.Signals.AwaitsRoom(r.id) && !slices.Contains(reasons, protocol.WaitRoom) {
		reasons = append(reasons, protocol.WaitRoom)
	}
	if ct.Signals.Waits(r.id) > 0 {
		reasons = append(reasons, protocol.WaitSignal)
	}
	return reasons, isMoving
}

// waitOf is like waitsOf for one queue.
func (ct *counter) waitOf(r *run, name string) (_ protocol.WaitReason, isMoving bool) {
	q := ct.Queues.Lookup(name)
	if q == nil {
		return "", false
	}
	isMoving = q.InFlight()+q.Deciding() > 0 || q.Staged() > 0
	switch gate := q.Gate(); {
	case gate == queue.GateBroker:
		return protocol.WaitBroker, isMoving
	case gate == queue.GateFollowUps && protocol.CodeOf(ct.Queues.Shard.RefusalOf(q)) == protocol.CodeQuotaExceeded:
		return protocol.WaitRoom, isMoving
	case max(ct.held(name), ct.Items.Counts(name).Pending)-int64(q.InFlight()) <= ct.countBlocked(r, name):
		return "", isMoving
	case gate == queue.GateConcurrency, gate == queue.GateOpen && q.Limiter.HoldsForConcurrency():
		return protocol.WaitConcurrency, true
	case gate == queue.GateRate, gate == queue.GateOpen && q.Limiter.HasThrottledMessages():
		return protocol.WaitRate, true
	case gate.IsFlowControl(), gate == queue.GatePaused, gate == queue.GateWorker:
		return waitReasons[gate], isMoving
	default: // a broker sends the messages that are due, and keeps those that are delayed
		return "", isMoving || ct.held(name) > 0
	}
}

// waitReasons omits the gates that only the execution's own progress opens.
var waitReasons = map[queue.Gate]protocol.WaitReason{queue.GatePaused: protocol.WaitPause, queue.GateWorker: protocol.WaitWorker, queue.GateRoom: protocol.WaitRoom}

// waitObserver resumes a failed execution in the commit that ends one of its waits. It implements ledger.Observer.
type waitObserver struct{ table *Table }

func (waitObserver) Entering(*message.Message, *message.Meta) {}

func (o waitObserver) Leaving(e *ledger.Entry, _ ledger.Departure) {
	if e.RecordKind() != ledger.RecordWait {
		return
	}
	if r := o.table.of(e.Queue.Name); r != nil && !r.Abandoned {
		o.table.Start(e.Queue.Name)
	}
}
