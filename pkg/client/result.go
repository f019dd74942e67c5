package client

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// MessageStatus holds the state of a message and, once it has finished, its result or error.
type MessageStatus = protocol.MessageStatus

// MessageStatus returns the status of the message with the given Receipt.Handle. Any client whose user may publish to
// the message's queue can use the handle. MessageStatus returns NOT_FOUND if the message has finished and its result is
// not kept (see ResultTTL).
func (c *Client) MessageStatus(ctx context.Context, handle string) (MessageStatus, error) {
	return c.fetchMessage(ctx, clientwire.MessageStatusRequest{Handle: handle})
}

// MessageStatusWithPayload is like MessageStatus, and also returns the Payload of a message that is waiting, running or
// dead.
func (c *Client) MessageStatusWithPayload(ctx context.Context, handle string) (MessageStatus, error) {
	return c.fetchMessage(ctx, clientwire.MessageStatusRequest{Handle: handle, Payload: true})
}

func (c *Client) fetchMessage(ctx context.Context, q clientwire.MessageStatusRequest) (MessageStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	return c.requestMessage(ctx, q.Handle, statusRequest{
		action: "read the status of", subject: clientwire.SubjectMessageStatus, body: q,
		wait: time.Duration(q.WaitMs) * time.Millisecond, failsFast: !c.clustered,
	})
}

func (c *Client) requestMessage(ctx context.Context, handle string, q statusRequest) (status MessageStatus, _ error) {
	if _, _, err := scope.ParseHandle(handle); err != nil {
		return status, err
	}
	q.action += " message " + handle
	err := c.requestStatus(ctx, q, &status)
	return status, err
}

// WaitMessage returns when the message with the given Receipt.Handle has finished. A dead or cancelled message is not an
// error: check the State. WaitMessage outlasts outages. If the deadline of ctx passes, it returns the latest status and
// TIMEOUT. It returns INVALID_ARGS if the queue keeps no results, and the other errors of MessageStatus.
//
// WaitMessage logs a warning if no worker can decode the message, or if a handler waits for more than 3 s.
func (c *Client) WaitMessage(ctx context.Context, handle string) (MessageStatus, error) {
	defer watchHandlerWait(ctx, "message "+handle)()
	var latest MessageStatus
	cause, refusal := "there was no reply", ""
	// The first reply provides a status for the timeout.
	for wait := time.Millisecond; ctx.Err() == nil; wait = min(max(2*wait, firstWait), maxWait) {
		next := time.Now().Add(min(wait, repeatDelay))
		status, err := c.fetchMessage(ctx, clientwire.MessageStatusRequest{Handle: handle, WaitMs: wait.Milliseconds()})
		switch err = awaitedHandles.check(handle, status.State != protocol.MessageUnknown, err); {
		case err == nil && status.Finished:
			return status, nil
		case err == nil && status.Reason == protocol.ReasonIncompatible:
			latest, cause = status, "a worker cannot decode it: "+status.Error
			if refusal != cause {
				refusal = cause
				c.log.WarnContext(ctx, "the message cannot finish yet", "handle", handle, "reason", cause)
			}
		case err == nil:
			latest, cause = status, "its state is "+string(status.State)
		case ctx.Err() != nil:
		case !isTransient(err), errors.Is(err, errClosed()):
			return latest, err
		default:
			cause = protocol.AsError(err).Message
		}
		waitFor(ctx, nil, time.Until(next))
	}
	return latest, contextError(ctx, fmt.Sprintf("timed out waiting for message %s: %s", handle, cause))
}

// handlerWaitLimit is how long a handler can wait for a message or an execution without a warning.
const handlerWaitLimit = 3 * time.Second

// watchHandlerWait logs a warning if ctx belongs to a handler, unless stop is called within handlerWaitLimit. The handler
// keeps its slot, so the worker deadlocks once all of its handlers wait for messages that need those slots.
func watchHandlerWait(ctx context.Context, awaited string) (stop func() bool) {
	d, ok := ctx.Value(deliveryKey{}).(*Delivery)
	if !ok {
		return func() bool { return false }
	}
	return time.AfterFunc(handlerWaitLimit, func() {
		d.assignment.worker.c.failureLog.WarnContext(ctx,
			"a handler keeps its slot while it waits for a result, which can deadlock the worker; use a join (After) instead",
			append(d.LogFields(ctx), "awaited", awaited)...)
	}).Stop
}

// WaitResult is like WaitMessage, but returns the output of the handler. If there is none, it returns the error of
// MessageStatus.Err, such as FUNCTION_FAILED with the last error of a message that was dead-lettered.
func (c *Client) WaitResult(ctx context.Context, handle string) ([]byte, error) {
	status, err := c.WaitMessage(ctx, handle)
	if err != nil {
		return nil, err
	}
	return status.Result, status.Err()
}

// CancelMessage deletes the message with the given Receipt.Handle, and cancels the context of its running handler. It
// retries during an outage as Publish does, and is idempotent while the queue keeps the result.
//
// CancelMessage returns CONFLICT if the message has succeeded or is dead, UNSUPPORTED if it may be inside a remote
// broker, and the errors of MessageStatus.
func (c *Client) CancelMessage(ctx context.Context, handle string) (MessageStatus, error) {
	return c.requestMessage(ctx, handle, statusRequest{
		action: "cancel", subject: clientwire.SubjectMessageCancel, wait: cancelWait, body: clientwire.MessageCancelRequest{Handle: handle, Actor: c.name},
	})
}

// progressInterval is the least time between two progress reports of a delivery.
const progressInterval = 100 * time.Millisecond

// handlerReport collects the result and the progress of one running handler.
type handlerReport struct {
	keepsResult bool   // see frame.Delivery
	joinRoute   string // see frame.Delivery

	mu         sync.Mutex
	isSealed   bool
	result     []byte
	resultSize int
	progress   []byte      // the latest report
	isUnsent   bool        // progress waits for throttle
	throttle   *time.Timer // runs for progressInterval after each report
}

// KeepsResult reports whether the handler's result is stored: for a join, as the result of a run, or because the queue
// has a ResultTTL.
func (d *Delivery) KeepsResult() bool { return d.report.keepsResult }

// JoinRoute returns the route of the join or final stage that receives the result, if nothing else needs that result.
// Otherwise it returns "". A handler can omit its result if it knows that this route does not read results.
func (d *Delivery) JoinRoute() string { return d.report.joinRoute }

// SetResult sets the result of the delivery, which is stored with its acknowledgment if KeepsResult is true. The
// result of a job is the output of its function. SetResult copies data, and has no effect after the handler has returned.
//
// A result that must be stored dead-letters its message if it exceeds 1 MiB, or 256 KiB if a join or run needs it.
func (d *Delivery) SetResult(data []byte) {
	r := &d.report
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.result, r.resultSize = nil, len(data); r.keepsResult && len(data) <= clientwire.MaxKeptResultBytes {
		r.result = bytes.Clone(data)
	}
}

// SetProgress makes the JSON encoding of v the MessageStatus.Progress of the running attempt. It does not wait for the
// mesh, and sends at most ten values a second, including the latest. It returns INVALID_ARGS if v has no JSON encoding,
// and PAYLOAD_TOO_LARGE above 4 KiB. It has no effect after the handler has returned.
func (d *Delivery) SetProgress(v any) error {
	value, err := json.Marshal(v)
	if err != nil {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid progress: %v", err)
	}
	if len(value) > clientwire.MaxProgressBytes {
		return protocol.Errorf(protocol.CodePayloadTooLarge, "the progress of %d bytes exceeds the limit of %d: report a summary", len(value), clientwire.MaxProgressBytes)
	}
	r := &d.report
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.progress, r.isUnsent = value, true; r.throttle == nil && d.handlerCtx.Context != nil {
		d.sendProgressLocked()
	}
	return nil
}

// Progress returns the JSON encoding of the latest value of SetProgress, or nil.
func (d *Delivery) Progress() json.RawMessage {
	d.report.mu.Lock()
	defer d.report.mu.Unlock()
	return d.report.progress
}

// sendProgressLocked sends the latest progress, unless that was already done.
func (d *Delivery) sendProgressLocked() {
	r := &d.report
	if r.throttle = nil; !r.isUnsent || r.isSealed {
		return
	}
	body, _ := json.Marshal(clientwire.Progress{Token: lastToken(d.record.key), Value: r.progress}) //nolint:errchkjson // the value is valid JSON
	// Progress is advisory, so a report that is lost with the connection is not repeated.
	_ = d.assignment.worker.c.nc.Publish(clientwire.SubjectOutcome+d.record.shard+"."+clientwire.OutcomeProgress, body)
	r.isUnsent, r.throttle = false, time.AfterFunc(progressInterval, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		d.sendProgressLocked()
	})
}

// SetResultError is like SetResult, but logs and reports that the result cannot be encoded. If KeepsResult is true, the
// message is dead-lettered with up to 1 KiB of the text of err.
func (d *Delivery) SetResultError(err error) {
	if w := d.assignment.worker; w != nil {
		w.c.failureLog.Error("the handler's result is not kept", append(d.LogFields(&d.handlerCtx), w.sourceKey(), w.source(), "error", err)...)
	}
	r := &d.report
	r.mu.Lock()
	defer r.mu.Unlock()
	r.result = nil
	if r.keepsResult {
		r.result = []byte(truncate(err.Error(), clientwire.MaxResultErrorBytes))
	}
	r.resultSize = len(r.result) + 1 // the larger size marks the bytes as a reason
}

// seal ends the reports. If end is an acknowledgment, seal adds the result, or only its size if that exceeds room bytes.
func (r *handlerReport) seal(end *settlement, room func() int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.isSealed = true; r.throttle != nil {
		r.throttle.Stop()
	}
	if end.outcome != protocol.Acknowledged {
		return
	}
	if end.resultSize = r.resultSize; len(r.result) > 0 && len(r.result) <= room() {
		end.result = r.result
	}
}
