package delivery

import (
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// Ack is an accepted acknowledgment whose follow-ups and result are not stored yet. Its message has left the worker, but stays in
// flight without a timeout until one of Settle, Reject, Requeue and Discard is called.
type Ack struct {
	Entry  *broker.Entry
	Queue  *queue.Queue
	Worker *workers.Worker // nil if unknown
	// Result is the handler's output. ResultSize exceeds its length if it was omitted.
	Result     []byte
	ResultSize int

	isResultStored bool
	outcomes       *Outcomes
	duration       time.Duration
}

// acceptAck ends the delivery of e, which w has acknowledged. w is nil if unknown.
func (oc *Outcomes) acceptAck(e *broker.Entry, w *workers.Worker) Ack {
	a := Ack{Entry: e, Queue: oc.Queues.Of(e), Worker: w, outcomes: oc}
	d, ok := DeliveryOf(e)
	if !ok {
		oc.Backlog.Unlink(e)
		return a
	}
	a.Worker, a.duration = d.Consumer.Worker, d.handlerDuration(oc.Clock.Now)
	d.Consumer.ResetBackoff()
	a.Queue.Refusals().Decoded(e, d.Consumer)
	d.Consumer.Worker.LastSeen.Store(oc.Clock.Now)
	d.observeOutcome(oc.Clock)
	d.handlerTime = nil
	oc.Tracker.releaseCapacity(d)
	return a
}

// acknowledge settles e with its follow-ups and result. On a remote broker, they must be committed first.
func (oc *Outcomes) acknowledge(e *broker.Entry, result deliveryResult) {
	a := oc.acceptAck(e, result.worker)
	a.Result, a.ResultSize = result.output, result.outputSize
	hasNeededResult := len(a.Result)+a.ResultSize > 0 && a.Queue.Membership(e).NeedsResult()
	refusal := a.checkKeptResult(oc.Queues.Ledger.MaxPayload())
	if refusal == nil && len(result.followUps) == 0 && !hasNeededResult && (!a.Queue.KeepsResults() || oc.Stores.Of(e).SettlesWithCommit(e)) {
		a.Settle()
		return
	}
	d, ok := DeliveryOf(e)
	if !ok {
		d = oc.Tracker.newDelivery(e, a.Queue)
	}
	d.stage, d.Outcome = stageRecording, protocol.Acknowledged
	oc.Tracker.unrecorded.Add(1)
	if refusal != nil {
		a.RefuseResult(refusal)
		return
	}
	oc.Emitter.Emit(a, result.followUps)
}

// checkKeptResult returns an error if the queue keeps results and cannot keep this one. maxPayload is the ledger's limit.
func (a *Ack) checkKeptResult(maxPayload int) error {
	if !a.Queue.KeepsResults() {
		return nil
	}
	if err := CheckResult(a.Result, a.ResultSize, min(clientwire.MaxKeptResultBytes, maxPayload)); err != nil {
		return err
	}
	if len(a.Result) == 0 && a.ResultSize > clientwire.MaxResultBytes {
		return protocol.Errorf(protocol.CodePayloadTooLarge, "the worker did not send its %d bytes: upgrade its SDK, emit fewer follow-ups, or configure a blob store", a.ResultSize)
	}
	return nil
}

// CheckResult returns an error if a worker could not encode a result, or if that exceeds limit bytes. output and size are
// the fields of frame.Outcome.
func CheckResult(output []byte, size, limit int) error {
	switch size = max(size, len(output)); {
	case len(output) > 0 && len(output) < size && len(output) <= clientwire.MaxResultErrorBytes:
		return protocol.Errorf(protocol.CodeInvalidArgs, "it could not be encoded (%s): return a value that the codec supports", strings.ToValidUTF8(string(output), ""))
	case size > limit:
		return protocol.Errorf(protocol.CodePayloadTooLarge, "its %d bytes exceed the limit of %d: configure a blob store, or store the data elsewhere and pass a reference", size, limit)
	default:
		return nil
	}
}

// RefuseResult is like Reject for a result that cannot be stored.
func (a *Ack) RefuseResult(cause error) {
	a.Reject("the handler's result was refused: " + protocol.AsError(cause).Error())
}

// CheckFollowUp returns FORBIDDEN unless the worker's user may use the queue of a follow-up. The delivery itself proves that
// for the application of its own route.
func (a *Ack) CheckFollowUp(queueName string) error {
	if a.Worker == nil || a.Worker.User.Load() == nil || scope.ApplicationOf(queueName) == scope.ApplicationOf(a.Queue.Name) {
		return nil
	}
	return access.CheckQueue(a.Worker.User.Load(), queueName)
}

// leavesApplication reports whether a frame of follow-ups has a route of another application than that of e's queue.
func leavesApplication(e *broker.Entry, followUps []byte) bool {
	for f, err := range frame.FollowUps(followUps) {
		if err == nil && scope.ApplicationOf(f.Route) != scope.ApplicationOf(e.Queue.Name) {
			return true
		}
	}
	return false
}

// IsValid reports whether the message can still be settled. If not, its broker delivers it again, and the caller must
// only call Discard.
func (a *Ack) IsValid() bool {
	return IsRecording(a.Entry) && a.outcomes.Stores.Entry(a.Entry.Key) == a.Entry
}

// StoreResult stages the result if the queue keeps results, unless that was already done.
func (a *Ack) StoreResult() {
	if !a.isResultStored && a.Queue.KeepsResults() {
		a.isResultStored = true
		a.outcomes.Results.Succeeded(*a)
	}
}

// Settle stores the result, and removes the message as acknowledged.
func (a *Ack) Settle() {
	a.StoreResult()
	oc, e := a.outcomes, a.Entry
	if d, ok := DeliveryOf(e); ok {
		d.endSpan(protocol.Acknowledged, "")
	}
	oc.Tracker.Free(e)
	oc.Tracker.ForgetRequeues(e)
	isSuperseded := oc.Stores.Of(e).IsSuperseded(e) // its store then counts no acknowledgment
	oc.Backlog.Settle(e, a.Queue, ledger.Acknowledged)
	if a.Worker != nil {
		oc.Ledger.SetSettledBy(e, &a.Worker.LedgerRef, a.duration)
	}
	if !isSuperseded {
		oc.Queues.CountWith(e, ledger.Delivered)
	}
	oc.OnAcknowledged(a.Queue, a.duration)
}

// Reject turns the acknowledgment into a rejection with the given error text.
func (a *Ack) Reject(text string) {
	d, _ := DeliveryOf(a.Entry)
	d.isMeshRejection = true
	a.outcomes.Tracker.unrecorded.Add(-1)
	a.outcomes.Tracker.fail(d, protocol.Rejected, truncateErrorText(text))
}

// Requeue returns the message to its position in the queue without consuming an attempt.
func (a *Ack) Requeue() {
	a.outcomes.Tracker.Free(a.Entry)
	a.Queue.Add(a.Entry)
}

// Discard discards the message, or forgets it if the acknowledgment is no longer valid.
func (a *Ack) Discard() {
	if tr := a.outcomes.Tracker; a.IsValid() {
		tr.Free(a.Entry)
		tr.Discard(a.Entry)
	} else if IsRecording(a.Entry) {
		tr.Drop(a.Entry)
	}
}

// Running returns the message of the delivery with the given token, or nil if that delivery has ended.
func (au *Auditor) Running(deliveryToken string) *broker.Entry {
	if t, ok := au.Tracker.signer.Verify(deliveryToken); ok && au.awaitsOutcome(t) {
		if e := au.Stores.Entry(t.Key); !e.IsLeaving() && !au.Stores.Of(e).IsSuperseded(e) {
			return e
		}
	}
	return nil
}
