package delivery

import (
	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/internal/telemetry/latency"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// finalAttempts is the room for an execution's final stage in a trace that is full for other messages.
const finalAttempts = 10

// Executions is the part of execution.Table that Traces uses.
type Executions interface {
	// ActiveRecord returns the record of an execution that has queues. It is empty for any other.
	ActiveRecord(execution string) *wire.ExecutionRecord
	// Attempts returns the number of finished attempts of an execution, which survives a failover.
	Attempts(execution string) int
}

// Traces chooses the trace of each delivery. A trace takes tracing.MaxAttempts deliveries of an execution, and each
// further one starts a linked trace (docs/design/operations.md#linked-traces).
type Traces struct {
	// Tracer is nil if tracing is disabled.
	Tracer     *tracing.Tracer
	Stores     *stores.Set
	Executions Executions

	attempts tracing.Counts
}

// start sets the span of d, and returns the headers to deliver, whose traceparent then names that span. m keeps the
// publisher's traceparent.
func (tr *Traces) start(d *Delivery, m *broker.Message) map[string][]string {
	if tr.Tracer == nil && len(m.Headers[protocol.HeaderTraceparent]) == 0 {
		return m.Headers
	}
	e, execution := d.Entry, scope.ExecutionOf(d.Queue.Name)
	if execution == "" && (tr.Tracer == nil || !tracing.Sampled(m.Headers)) {
		return m.Headers
	}
	var spans string
	if tr.Tracer != nil {
		spans, _ = tr.Stores.Of(e).TraceState(e)
	}
	parent, hasMoved := tracing.ParentOfAttempt(m.Headers, spans)
	isFull := execution != "" && !tr.admit(d, execution, parent, hasMoved || m.ParentRoute != "")
	switch {
	case isFull && tr.Tracer == nil:
		d.span, d.startsTrace, d.traceparent = tracing.Unrecorded(), true, ""
		return m.Headers
	case isFull:
		parent = trace.SpanContext{}
	case tr.Tracer == nil, !hasMoved && !parent.IsSampled():
		return m.Headers
	}
	d.span = tr.Tracer.Deliver(parent, m.Headers, spans, d.Queue.Destination(), tracing.Message{
		ID: e.ID.String(), Size: len(m.Body), Attempt: e.Attempt, Generation: e.Generation, Labels: m.Labels(),
	})
	if isFull {
		tr.attempts.Set(keyOf(execution, tr.Executions.ActiveRecord(execution), d.span.SpanContext()), 1)
	} else if !hasMoved && !d.span.IsRecording() { // the router's sampler ignores the publisher's decision
		d.span = nil
		return m.Headers
	}
	headers := tracing.WithParent(m.Headers, d.span.SpanContext())
	d.traceparent = latency.Traceparent(headers)
	return headers
}

// admit counts d in the trace of parent, or reports that the trace is full. isContinued means that the execution has
// passed the trace on to d, from a handler or an earlier attempt.
func (tr *Traces) admit(d *Delivery, execution string, parent trace.SpanContext, isContinued bool) bool {
	record := tr.Executions.ActiveRecord(execution)
	key := keyOf(execution, record, parent)
	isContinued = isContinued || record.StartDigest != ""
	n, isKnown := tr.attempts.Get(key)
	switch {
	case !key.Trace.IsValid() && !isContinued:
		n = 0 // its publisher has just made a sampling decision, which also covers the follow-ups
	case isKnown:
	case isContinued && tr.Tracer != nil, key.Trace.String() == record.TraceID:
		// The count may have been lost. Without a tracer, an unknown trace is usually one that a worker has just started.
		n = min(tr.Executions.Attempts(execution), tracing.MaxAttempts)
	}
	fits := n < tracing.MaxAttempts || n < tracing.MaxAttempts+finalAttempts && d.Queue.Membership(d.Entry).IsOutput
	if fits {
		n++
		d.countedBy, d.countedTrace = tr, key.Trace
	}
	tr.attempts.Set(key, n)
	return fits
}

// refund undoes admit for a delivery whose handler has not started.
func (tr *Traces) refund(d *Delivery) {
	execution := scope.ExecutionOf(d.Queue.Name)
	key := keyOf(execution, tr.Executions.ActiveRecord(execution), trace.SpanContext{}.WithTraceID(d.countedTrace))
	if n, _ := tr.attempts.Get(key); n > 0 {
		tr.attempts.Set(key, n-1)
	}
}

// keyOf returns the key under which the attempts in a trace are counted. An execution's messages without a trace share one.
func keyOf(execution string, record *wire.ExecutionRecord, sc trace.SpanContext) tracing.Key {
	key := tracing.Key{Execution: execution, Variant: record.Started} // an execution's id can be used again
	if !tracing.IsPlaceholder(sc) {
		key.Trace = sc.TraceID()
	}
	return key
}
