package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

// Handler processes one delivery. Its return value settles the delivery:
//
//   - nil acknowledges the message, and stores the follow-ups from Delivery.Emit.
//   - Reject(err) dead-letters the message immediately.
//   - Snooze(d) delivers the message again after d, without consuming an attempt.
//   - Incompatible(err) hands the message back for another worker, without consuming an attempt.
//   - Any other error, or a panic, fails the attempt. The message is retried with backoff until its
//     attempts are exhausted, and is then dead-lettered with the error's text, the errors
//     that it wraps, and the stack trace of a panic.
//
// ctx is canceled when the delivery times out and when the worker shuts down. If the handler
// fails after its cancellation at shutdown, the message is requeued without consuming an attempt. A handler
// counts against Concurrency until it returns, even after its timeout.
//
// ctx is also canceled when the delivery is revoked, for example because it was reassigned while
// this process was paused. The handler's result is then ignored. The same applies when a producer or operator
// cancels the message, in which case context.Cause(ctx) wraps ErrMessageCancelled.
type Handler func(ctx context.Context, d *Delivery) error

// Delivery is one attempt to process a message.
type Delivery struct {
	// ID identifies the message. It stays the same across attempts and redrives.
	ID         string
	Execution  string
	Route      string
	Topic      string // set instead of Route (the queue's name in its execution) for a topic message
	Function   string // set instead of Route for a job
	Attempt    int    // starts at 1 and is reset by a redrive
	MaxRetries int    // failed attempts before the message is dead-lettered
	Generation int    // number of times the message was redriven
	Group      string
	Priority   uint8
	Data       []byte

	header      nats.Header
	unsampled   bool // the router marked the message as not sampled for tracing
	traced      bool // the traceparent header names the router's span for this delivery
	startsTrace bool // see frame.Delivery
	record      *deliveryRecord
	arrivedAt   time.Time // when it joined the line
	startedAt   time.Time // when its handler started
	deadline    time.Time // zero if there is no timeout
	limit       time.Duration
	isReported  bool       // its handler has ended, or its timeout was signaled; accessed only by the line
	watch       watchEntry // state for enforcing the timeout; accessed only by the watchdog

	intake          *intake
	position        uint64 // in the line's order of arrival
	meshConcurrency uint32 // see frame.Delivery.Concurrency
	reportsStart    bool   // see frame.Delivery.ReportStart
	isPrefetched    bool   // see frame.Delivery.Prefetched

	assignment assignment

	handlerCtx deliveryContext // set when the handler starts
	goroutine  *goroutine      // runs the handler
	stack      *stackContext   // set when the handler of an application starts
	emitted    followUpBuffer
	report     handlerReport
}

// newDelivery builds a Delivery from its wire form f.
func newDelivery(w *Worker, f *frame.Delivery, j *deliveryRecord) *Delivery {
	return &Delivery{
		ID:         f.ID.String(),
		Execution:  cmp.Or(f.Execution, w.spec.Execution),
		Route:      w.spec.Route,
		Topic:      w.spec.Topic,
		Function:   w.function,
		Attempt:    int(f.Attempt),
		MaxRetries: int(f.MaxRetries),
		Generation: int(f.Generation),
		Group:      f.Group,
		Priority:   f.Priority,
		Data:       f.Body,
		header:     f.Headers,
		unsampled:  f.Unsampled,
		traced:     f.Traced,
		record:     j,
		limit:      time.Duration(f.TimeoutMs) * time.Millisecond,
		emitted:    followUpBuffer{payloadLimit: f.PayloadLimit},
		report:     handlerReport{keepsResult: f.KeepsResult, joinRoute: f.JoinRoute},

		intake:          w.intake,
		meshConcurrency: f.Concurrency,
		startsTrace:     f.StartsTrace,
		reportsStart:    f.ReportStart,
		isPrefetched:    f.Prefetched,
	}
}

// start records the start of the handler, from which the timeout runs.
func (d *Delivery) start() {
	if d.startedAt = time.Now(); d.limit > 0 {
		d.deadline = d.startedAt.Add(d.limit)
	}
}

// Header returns the value of a message header, or "" if it is absent. Names are case-sensitive.
func (d *Delivery) Header(name string) string { return d.header.Get(name) }

// Headers returns a copy of the headers set by the publisher. The group, priority, expiry and labels are
// excluded, so that a message published with these headers does not inherit them. If the mesh traces
// the delivery, traceparent names its span.
func (d *Delivery) Headers() map[string]string {
	headers := make(map[string]string, len(d.header))
	for name, values := range d.header {
		if len(values) > 0 && !protocol.ReservedHeader(name) && name != protocol.HeaderGroup && name != protocol.HeaderPriority && name != protocol.HeaderExpiresAt && name != protocol.HeaderLabels {
			headers[name] = values[0]
		}
	}
	return headers
}

// withDeadline returns a child of ctx that is canceled when the delivery times out.
func (d *Delivery) withDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	if d.deadline.IsZero() {
		return context.WithCancel(ctx)
	}
	return context.WithDeadlineCause(ctx, d.deadline, timeoutError{d.limit})
}

func (d *Delivery) isOverdue(now time.Time) bool {
	return !d.deadline.IsZero() && !now.Before(d.deadline)
}

// Reject marks err as permanent. When a Handler returns the result, the message is dead-lettered
// immediately with err's text.
func Reject(err error) error { return &rejectError{markedError{err, "rejected"}} }

type rejectError struct{ markedError }

// markedError is embedded in the errors whose type selects the outcome for a handler's error.
type markedError struct {
	err      error
	fallback string // the text if err is nil
}

func (m *markedError) Error() string {
	if m.err == nil {
		return m.fallback
	}
	return m.err.Error()
}

func (m *markedError) Unwrap() error { return m.err }

// RetryAfter wraps err with a minimum retry delay. When a Handler returns the result, the attempt
// fails and the message is retried after d or the subscription's backoff, whichever is longer. The
// delay is capped at one hour, or at Backoff or BackoffMax if one of them is longer.
func RetryAfter(err error, d time.Duration) error {
	return &retryAfterError{markedError{err, "retry requested"}, d}
}

type retryAfterError struct {
	markedError
	after time.Duration
}

// settlement is the result of a delivery.
type settlement struct {
	outcome   protocol.Outcome
	text      string
	after     time.Duration // minimum delay before the next attempt
	followUps []byte        // a frame; only an acknowledgment has one

	result      []byte // see frame.Outcome
	resultSize  int
	waited, ran time.Duration
}

func requeued(text string) settlement { return settlement{outcome: protocol.Cancelled, text: text} }

// errShutdown is the cause of a handler's cancellation at shutdown.
var errShutdown = errors.New("the worker is shutting down")

// timeoutError is the cause of a handler's cancellation when its delivery times out.
type timeoutError struct{ limit time.Duration }

func (e timeoutError) Error() string {
	return fmt.Sprintf("delivery timed out after %v (set by the subscription's timeout_ms or client.Timeout)", e.limit)
}

func (timeoutError) Is(target error) bool { return target == context.DeadlineExceeded }

// outcomeOf converts a handler's error to a settlement.
func outcomeOf(ctx context.Context, err error) settlement {
	switch cause := context.Cause(ctx); {
	case err == nil:
		return settlement{outcome: protocol.Acknowledged}
	case errors.Is(cause, ErrMessageCancelled):
		return settlement{outcome: protocol.Revoked}
	case wraps[inactiveError](err):
		return requeued(errorText(err.Error()))
	case wraps[*rejectError](err):
		return settlement{outcome: protocol.Rejected, text: withStack(err.Error(), err)}
	case wraps[snoozeError](err):
		return snoozed(err)
	case wraps[*incompatibleError](err):
		return settlement{outcome: protocol.Incompatible, text: errorText(err.Error())}
	case errors.Is(cause, errShutdown): // some libraries do not wrap the context's error
		return requeued(errorText(err.Error()))
	case errors.Is(cause, context.DeadlineExceeded) && errors.Is(err, context.DeadlineExceeded):
		return settlement{outcome: protocol.Failed, text: withStack(err.Error()+": "+cause.Error(), err)}
	}
	end := settlement{outcome: protocol.Failed, text: withStack(err.Error(), err)}
	if p, ok := errors.AsType[*retryAfterError](err); ok {
		end.after = p.after
	}
	return end
}

// wraps reports whether err is or wraps an error of type E.
func wraps[E error](err error) bool {
	_, ok := errors.AsType[E](err)
	return ok
}
