package delivery

import (
	"encoding/json"
	"log/slog"
	"math/bits"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Emitter is the part of followup.Emitter that this package uses.
type Emitter interface {
	// Emit receives each acknowledgment that cannot be settled at once, with its frame of follow-ups if it has any.
	Emit(a Ack, followUps []byte)
}

// Results is the part of result.Table that this package uses.
type Results interface {
	// Succeeded stages the result of an acknowledgment.
	Succeeded(a Ack)
}

// Outcomes applies the workers' replies to the deliveries that they identify.
type Outcomes struct {
	ShardName string
	Clock     *clock.Tick
	Log       *slog.Logger
	Ledger    Ledger
	// OutcomePrefix starts the reply subject of each delivery.
	OutcomePrefix string
	// Superseded counts outcomes for messages that are no longer stored.
	Superseded *atomic.Uint64
	Stores     *stores.Set
	Queues     *queue.Table
	Backlog    *queue.Backlog
	Consumers  *queue.Consumers
	Tracker    *Tracker
	Emitter    Emitter
	Results    Results
	// RequiresLogin is set if workers are authenticated, so that their restrictions must hold.
	RequiresLogin bool
	// OnAcknowledged receives the duration of each acknowledged attempt, which is 0 if it is unknown.
	OnAcknowledged func(q *queue.Queue, duration time.Duration)

	claims          claimTable
	malformedFrames uint64
}

// Handle applies a worker's reply to a delivery or to a frame (a batch of deliveries in one NATS
// message), or the "no responders" reply of NATS.
func (oc *Outcomes) Handle(m *nats.Msg) {
	last := m.Subject[len(oc.OutcomePrefix):]
	switch last {
	case clientwire.OutcomeFrame:
		oc.applyFrame(m.Data)
		return
	case clientwire.OutcomeProgress:
		oc.applyProgress(m.Data)
		return
	}
	t, ok := oc.Tracker.signer.Verify(last)
	switch {
	case !ok:
		oc.Log.Debug("ignored outcome with an invalid token", "shard", oc.ShardName)
	case len(m.Header[protocol.HeaderStatus]) > 0:
		oc.handleNoResponders(t)
	default:
		oc.applyResult(t, parseOutcome(m))
	}
}

// applyFrame applies each outcome in a frame.
func (oc *Outcomes) applyFrame(b []byte) {
	for o, err := range frame.Outcomes(b) {
		if err != nil {
			// Any worker can send frames, so only the 1st, 2nd, 4th, 8th... failure is logged.
			oc.malformedFrames++
			if bits.OnesCount64(oc.malformedFrames) == 1 {
				oc.Log.Warn("failed to decode outcome frame", "shard", oc.ShardName, "error", err, "failures", oc.malformedFrames)
			}
			return
		}
		if t, ok := oc.Tracker.signer.Verify(o.Token); ok {
			oc.applyResult(t, deliveryResult{
				outcome: sanitizeOutcome(o.Outcome), errorText: truncateErrorText(o.Text), retryAfterMs: o.RetryAfterMs,
				followUps: o.FollowUps, output: o.Result, outputSize: o.ResultSize, waited: o.Waited, ran: o.Ran,
			})
		}
	}
}

// applyProgress records the progress of a running delivery. It ignores an invalid or stale report.
func (oc *Outcomes) applyProgress(data []byte) {
	var p clientwire.Progress
	if len(data) > 2*clientwire.MaxProgressBytes || json.Unmarshal(data, &p) != nil || len(p.Value) > clientwire.MaxProgressBytes {
		return
	}
	if t, ok := oc.Tracker.signer.Verify(p.Token); ok && !t.IsFrame() {
		for _, d := range oc.runningDeliveries(t) {
			d.Progress = p.Value
		}
	}
}

// applyResult applies a result to the delivery that t identifies. Only the first outcome of the
// current attempt has an effect. Later outcomes and those of earlier attempts are ignored and
// counted as superseded.
func (oc *Outcomes) applyResult(t Token, result deliveryResult) {
	if t.IsFrame() {
		return // its key is a frame number, which may equal the key of another worker's message
	}
	if result.outcome == protocol.SignalOverdue || result.outcome == protocol.Timeout {
		oc.Tracker.confirmTimeout(t)
	}
	if oc.applySignal(t, result.outcome, result.errorText) {
		return
	}
	oc.Tracker.Strays.end(t)
	e := oc.Stores.Entry(t.Key)
	if e == nil || e.Decided || e.Generation != t.Generation || e.Attempt != t.Attempt || messageHash(e) != t.Message {
		oc.Tracker.finishPlaceholder(t)
		oc.countSuperseded(e)
		return
	}
	if oc.Queues.IsTransferring(e) {
		oc.applyAfterTransfer(oc.Queues.Of(e), t, result)
		return
	}
	d, inFlight := DeliveryOf(e)
	if inFlight && d.stage == stageRunning && t == d.token {
		d.recordTimings(&result, oc.Clock.Now)
	}
	switch {
	case result.outcome == protocol.Revoked:
		oc.countSuperseded(e)
	case result.outcome == protocol.Incompatible && !inFlight:
		// Another worker may be running the message. If none is, it is offered again.
	case !result.wasDelayed && !result.outcome.Requeues() && oc.mayBeContested(e):
		oc.delayResult(e, t, result)
	case inFlight && d.stage == stageOverdue && t == d.token:
		oc.countSuperseded(e)
		oc.Tracker.finishOverdue(d)
	case queue.StateOf(e) == queue.StateSettled, inFlight && d.stage != stageRunning:
		oc.countSuperseded(e)
	case oc.RequiresLogin && (!inFlight || t != d.token) && leavesApplication(e, result.followUps):
		// The sender's restrictions are unknown. A registered worker is asked to resend it; see Auditor.awaitResend.
		oc.countSuperseded(e)
	case result.outcome == protocol.Acknowledged && (isCurrent(t, e) || oc.acceptsLateAck(e)):
		if inFlight && t != d.token {
			oc.Tracker.watch(d)
		}
		oc.acknowledge(e, result)
	case !isCurrent(t, e):
		oc.countSuperseded(e)
	case inFlight:
		oc.finishUnacknowledged(d, result)
	case result.outcome.Requeues() || queue.StateOf(e) == queue.StateUnreadable:
		// The entry is not in flight, so there is nothing to requeue.
	default:
		oc.Backlog.Unlink(e)
		oc.fail(oc.Tracker.newDelivery(e, oc.Queues.Of(e)), result)
	}
}

// applySignal applies value if it is a signal, and reports whether it is one. A stale signal has no effect.
func (oc *Outcomes) applySignal(t Token, value protocol.Outcome, errorText string) bool {
	switch value {
	case protocol.SignalReady:
		oc.Tracker.holds.release(t)
	case protocol.SignalHold:
		for _, d := range oc.runningDeliveries(t) {
			oc.Tracker.holds.add(d, oc.Clock.Now)
		}
	case protocol.SignalStarted:
		for _, d := range oc.runningDeliveries(t) {
			d.hasStarted = true
		}
	case protocol.SignalOverdue:
		oc.Tracker.Strays.end(t)
		for _, d := range oc.runningDeliveries(t) {
			oc.Tracker.timeOut(d, errorText)
		}
	default:
		return false
	}
	return true
}

// acceptsLateAck reports whether an acknowledgment from an earlier delivery of e, such as a lost worker's, may settle e.
// It returns false while e is recovering, while a newer delivery can hold back other messages, and until the queue's
// options are known, because they decide whether the result is stored.
func (oc *Outcomes) acceptsLateAck(e *broker.Entry) bool {
	state := queue.StateOf(e)
	return state != queue.StateRecovering && oc.hasOptions(e) && (state != queue.StateInFlight || !oc.holdsBack(e))
}

// hasOptions reports whether the shard knows the options of e's queue. The options of a route's queue come from the
// ledger and are always known. The options of a named queue come from the registry.
func (oc *Outcomes) hasOptions(e *broker.Entry) bool {
	return oc.Queues.RegistryLoaded || oc.Queues.Of(e).Jobs == nil
}

// holdsBack reports whether a delivery of e can hold back another message, through its FIFO group, its unique key or a
// concurrency limit.
func (oc *Outcomes) holdsBack(e *broker.Entry) bool {
	q := oc.Queues.Of(e)
	return e.Unique || q.IsFIFO() || q.Policy.LimitsConcurrency()
}

// mayBeContested reports whether an outcome for e must wait for the reports of other workers; see claimTable.
func (oc *Outcomes) mayBeContested(e *broker.Entry) bool {
	return queue.StateOf(e) == queue.StateRecovering && (!oc.hasOptions(e) || oc.holdsBack(e))
}

// delayResult adds a result to the claims. It is a separate function for the same reason as applyAfterTransfer.
func (oc *Outcomes) delayResult(e *broker.Entry, t Token, result deliveryResult) {
	result.wasDelayed = true
	oc.claims.add(oc.Queues.Of(e), claim{t, oc.Clock.Now, func() { oc.applyResult(t, result) }})
}

// applyAfterTransfer applies a result once its message is in the ledger. It is a separate function so
// that the closure does not move the arguments of every applyResult call to the heap.
func (oc *Outcomes) applyAfterTransfer(q *queue.Queue, t Token, result deliveryResult) {
	oc.Queues.AfterTransfer(q, func() { oc.applyResult(t, result) })
}

// countSuperseded counts an outcome that has no effect. e is nil if the message is no longer
// stored.
func (oc *Outcomes) countSuperseded(e *broker.Entry) {
	if e == nil {
		oc.Superseded.Add(1)
		return
	}
	oc.Queues.Count(oc.Queues.Of(e), ledger.Superseded)
}

// finishUnacknowledged requeues a canceled or declined delivery and requests a retry action for any other
// result.
func (oc *Outcomes) finishUnacknowledged(d *Delivery, result deliveryResult) {
	d.Consumer.Worker.LastSeen.Store(oc.Clock.Now)
	switch {
	case result.outcome == protocol.Incompatible:
		oc.refuse(d, result)
		return
	case result.outcome == protocol.Cancelled && oc.Queues.IsRefused(d.Entry):
		result.outcome = protocol.Snoozed // the worker has decoded the message, and resetting its grace period needs a write
	case result.outcome.Requeues():
		oc.requeue(d, result.outcome)
		return
	}
	d.Consumer.ResetBackoff()
	oc.Tracker.releaseCapacity(d)
	oc.fail(d, result)
}

// requeue returns a canceled or declined delivery to its queue. A declined one does not count as a delivery.
func (oc *Outcomes) requeue(d *Delivery, outcome protocol.Outcome) {
	if outcome == protocol.Declined {
		d.dropSpan()
		d.queueTime = nil
		d.Queue.Limiter.Refund(d.Entry, d.Started)
	} else {
		oc.Queues.Count(d.Queue, ledger.Delivered)
		d.endSpan(outcome, "")
		oc.Queues.Count(d.Queue, ledger.Requeued)
	}
	if outcome == protocol.Declined && d.held {
		d.Consumer.ResetBackoff()
	} else {
		oc.Consumers.BackOff(d.Consumer) // the message would otherwise return to this worker at once
	}
	oc.Tracker.countRequeue(d, outcome)
	oc.returnToQueue(d)
}

// returnToQueue ends d without a write, and makes its message deliverable again.
func (oc *Outcomes) returnToQueue(d *Delivery) {
	q, deregistered := d.Queue, d.Consumer.Removed
	oc.Tracker.requeue(d)
	if deregistered && q.InFlight() == 0 {
		// The worker's deregistration arrived before this outcome. If the queue has no
		// consumers left, updating the demand returns its prefetched messages to their remote
		// broker.
		oc.Queues.Remote.UpdateDemand(q)
	}
}

func (oc *Outcomes) fail(d *Delivery, result deliveryResult) {
	if result.outcome == protocol.Timeout {
		result = deliveryResult{outcome: protocol.Timeout, errorText: timeoutErrorText(d.timeout, result.errorText)}
	}
	d.retryAfterMs = result.retryAfterMs
	oc.Tracker.fail(d, result.outcome, result.errorText)
}

// handleNoResponders requeues a delivery or frame that had no subscriber.
func (oc *Outcomes) handleNoResponders(t Token) {
	for _, d := range oc.runningDeliveries(t) {
		oc.Consumers.BackOff(d.Consumer)
		d.dropSpan()
		d.Queue.Limiter.Refund(d.Entry, d.Started)
		oc.Tracker.requeue(d)
	}
}

// runningDeliveries returns the running deliveries that a frame token or delivery token identifies.
func (oc *Outcomes) runningDeliveries(t Token) []*Delivery {
	if t.IsFrame() {
		if t != frameToken(uint64(t.Key), oc.Ledger.WorkerEpoch()) {
			return nil
		}
		return collectIf(oc.Tracker.running(), func(d *Delivery) bool { return d.frame == uint64(t.Key) && d.stage == stageRunning })
	}
	if e := oc.Stores.Entry(t.Key); e != nil {
		if d, ok := DeliveryOf(e); ok && d.stage == stageRunning && t == d.token {
			return []*Delivery{d}
		}
	}
	return nil
}
