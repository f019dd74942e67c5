package failure

import (
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/delivery"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Actions applies the retry service's decisions to failed deliveries.
type Actions struct {
	Stores     *stores.Set
	Queues     *queue.Table
	Backlog    *queue.Backlog
	Tracker    *delivery.Tracker
	Mover      *Mover
	Blocks     *Blocks
	Diversions *Diversions
	Executions shardenv.Executions
}

// Apply carries out the retry service's decision for a failed delivery. The resulting write to the
// message's store completes asynchronously.
func (ac *Actions) Apply(d *delivery.Delivery, v wire.Decision) {
	e, q, outcome := d.Entry, d.Queue, d.Outcome
	if q.Hold() == queue.HoldTransfer { // the action may affect e or its successors, which are between two stores
		ac.applyAfterTransfer(d, v)
		return
	}
	q.EndDecision()
	if ac.Executions.IsPurged(q.Name) || ac.Stores.Of(e).IsSuperseded(e) {
		ac.Tracker.Free(e)
		ac.Tracker.Discard(e)
		ac.countOutcome(e, outcome)
		return
	}
	d.BeginRecording()
	meta := ac.Stores.Of(e).Meta(e)
	meta.Attempt, meta.WorkerLost, meta.Incomplete, meta.Due = v.Attempt, v.WorkerLost, v.Incomplete, v.Due
	meta.IncompatibleSince = 0 // RecordFailure sets it for a first refusal
	d.LinkSpan(&meta)
	meta.AddEvent(d.HistoryEvent(v))
	if q.IsFIFO() && v.Action == wire.ActionRetryAt {
		v.Action = wire.ActionHold // a FIFO retry must keep its position, even if the retry service ignores ordering
	}
	if isPostponement(outcome) && v.Action != wire.ActionDeadLetter && (q.IsEphemeral() || q.Kind() == scope.KindListener) {
		v.Action = wire.ActionHold // the message waits in the shard, so that it ends with its subscriber
	} else {
		v.Action = ac.supportedAction(e, v.Action)
	}
	var done bool
	switch v.Action {
	case wire.ActionSettle:
		ac.Tracker.Free(e)
		ac.Backlog.Settle(e, q, ledger.Discarded)
		done = true
	case wire.ActionHold:
		d.RecordFailure(&meta)
		done = ac.countRetry(ac.Stores.Of(e).Return(e, meta), e, outcome)
	case wire.ActionRetryAt:
		d.RecordFailure(&meta)
		done = ac.countRetry(ac.Mover.delay(e, meta), e, outcome)
	case wire.ActionDeadLetter:
		d.RecordFailure(&meta)
		meta.Reason, meta.Due = v.Reason, 0
		if d.HasHandlerError() {
			ac.Mover.loggedByWorker = e
		}
		done = ac.deadLetterWithPolicy(q, e, meta)
		ac.Mover.loggedByWorker = nil
	default: // requeue; also used for unknown actions
		done = ac.Stores.Of(e).Return(e, meta)
	}
	if !done && ac.Stores.Entry(e.Key) == nil {
		ac.AbortHandover(e) // the broker has requeued the message and will redeliver it
		ac.Tracker.Free(e)
		q.MarkFinished(e)
		return
	}
	if !done {
		ac.Queues.EntryLogger(e).Error("failed to record retry action", "action", v.Action)
		ac.Queues.Count(q, ledger.Lost)
		ac.Tracker.Free(e)
		return
	}
	ac.countOutcome(e, outcome)
	ac.Queues.MarkDispatchable(q)
}

func (ac *Actions) applyAfterTransfer(d *delivery.Delivery, v wire.Decision) {
	ac.Queues.AfterTransfer(d.Queue, func() { ac.Apply(d, v) })
}

// supportedAction downgrades an action to one that e's broker supports. Without retries a message
// is dead-lettered, and without a DLQ it is settled.
func (ac *Actions) supportedAction(e *broker.Entry, v wire.RetryAction) wire.RetryAction {
	caps := ac.Stores.Capabilities(ac.Stores.Of(e))
	if !caps.Retries && (v == wire.ActionRetryAt || v == wire.ActionHold) {
		v = wire.ActionDeadLetter
	}
	if !caps.DeadLetters && v == wire.ActionDeadLetter {
		v = wire.ActionSettle
	}
	return v
}

// deadLetterWithPolicy dead-letters e. In a FIFO queue, the queue's policy may also block e's
// message group or dead-letter the group's later messages.
func (ac *Actions) deadLetterWithPolicy(q *queue.Queue, e *broker.Entry, meta broker.Meta) bool {
	if !q.IsFIFO() {
		return ac.Mover.DeadLetter(e, meta)
	}
	switch q.Policy.OnDeadLetter {
	case protocol.DeadLetterBlock:
		ac.Blocks.add(q, e)
	case protocol.DeadLetterDivert:
		return ac.Diversions.divert(q, e, meta)
	case protocol.DeadLetterContinue, "":
	}
	return ac.Mover.DeadLetter(e, meta)
}

// PauseKept delays a remote entry with broker.DueKept. The entry stands for a dead letter, so it holds up its FIFO
// group only if the queue's policy blocks the group.
func (ac *Actions) PauseKept(q *queue.Queue, e *broker.Entry) {
	if q.IsFIFO() && q.Policy.OnDeadLetter == protocol.DeadLetterBlock {
		ac.Blocks.add(q, e) // a redelivered external message can have a new id
	}
	ac.Backlog.Pause(e)
	q.MarkFinished(e)
}

// AbortHandover records that the transfer of e out of the shard may never complete. If e blocks its
// FIFO group, the group resumes unless a later poll finds e among the dead letters.
func (ac *Actions) AbortHandover(e *broker.Entry) {
	ac.Queues.Count(ac.Queues.Of(e), ledger.Superseded)
	ac.Blocks.abortHandover(e)
}

// countRetry counts a retry of e if its store has accepted the write, unless e was only postponed. It returns staged.
func (ac *Actions) countRetry(staged bool, e *broker.Entry, outcome protocol.Outcome) bool {
	ac.Mover.countIf(staged && !isPostponement(outcome), e, ledger.Retried)
	return staged
}

// countOutcome counts an unacknowledged delivery and its outcome.
func (ac *Actions) countOutcome(e *broker.Entry, outcome protocol.Outcome) {
	ac.Queues.CountWith(e, ledger.Delivered)
	switch outcome {
	case protocol.Failed, protocol.Timeout:
		ac.Queues.CountWith(e, ledger.Failed)
	case protocol.Rejected:
		ac.Queues.CountWith(e, ledger.Rejected)
	case protocol.Snoozed, protocol.Incompatible:
		ac.Queues.CountWith(e, ledger.Requeued)
	case protocol.WorkerLost:
		ac.Queues.CountWith(e, ledger.WorkerLost)
	default:
		ac.Queues.CountWith(e, ledger.Incomplete)
	}
}

// isPostponement reports whether an outcome repeats its attempt later and counts as no failure.
func isPostponement(outcome protocol.Outcome) bool {
	return outcome == protocol.Snoozed || outcome == protocol.Incompatible
}
