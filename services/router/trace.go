package router

import (
	"log/slog"
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/tracing"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// isUnsampled reports whether m was not sampled at publish time although it has no traceparent that
// records the decision.
func (sh *shard) isUnsampled(m *broker.Message) bool {
	return sh.env.tracer != nil && len(m.Headers[protocol.HeaderTraceparent]) == 0
}

// spanRef returns the span reference to store with a message that may be delayed before its first
// attempt, so that the delay can be traced. It returns "" if the message is not sampled or cannot
// be delayed.
func (p *publication) spanRef(t *tracing.Tracer) string {
	if t == nil || p.Due == 0 && len(p.targets) == 0 || !tracing.Sampled(p.Message.Headers) {
		return "" // topic publishes need a reference, because an observer may add an initial delay
	}
	return tracing.Ref(tracing.Parent(p.Message.Headers))
}

// destination returns the queue's destination for spans.
func (q *queue) destination() *tracing.Destination {
	if q.spanDestination == nil {
		q.spanDestination = tracing.NewDestination(q.name)
	}
	return q.spanDestination
}

// startDeliverySpan starts the span of a delivery and returns the value for protocol.HeaderSpan. It
// returns "" if the message is not sampled.
func (sh *shard) startDeliverySpan(d *delivery, m *broker.Message) string {
	if sh.env.tracer == nil || !tracing.Sampled(m.Headers) {
		return ""
	}
	e := d.entry
	spans, _ := sh.traceState(e)
	d.span = sh.env.tracer.Deliver(m.Headers, spans, d.queue.destination(), tracing.Message{
		ID: e.ID.String(), Size: len(m.Body), Attempt: e.Attempt, Generation: e.Generation,
	})
	if d.span == nil {
		return ""
	}
	return d.span.SpanContext().SpanID().String()
}

// Span outcomes for deliveries that end without a worker's reply.
const (
	outcomeMoved   = protocol.Outcome("moved")   // the shard's next owner receives the reply
	outcomeDropped = protocol.Outcome("dropped") // the execution was purged, or the broker has requeued the message
)

// endSpan ends the delivery's span if it is still recording.
func (d *delivery) endSpan(outcome protocol.Outcome, text string) {
	if d.span != nil && d.span.IsRecording() {
		tracing.EndDelivery(d.span, outcome, text)
	}
}

// dropSpan discards the span of a delivery that reached no worker. A span that is never ended is
// not exported.
func (d *delivery) dropSpan() { d.span = nil }

// linkSpan stores a reference to the delivery's span in meta, for later spans to link to.
func (d *delivery) linkSpan(meta *broker.Meta) {
	if d.span != nil {
		meta.Spans = tracing.Ref(d.span.SpanContext())
	}
}

// recordDelaySpan records a span for a retry delay that e spent paused in the shard.
func (sh *shard) recordDelaySpan(e *broker.Entry) {
	if sh.env.tracer == nil {
		return
	}
	spans, since := sh.traceState(e)
	if spans == "" || since == 0 {
		return
	}
	sh.env.tracer.RecordDelay(spans, sh.queueOf(e).destination(), tracing.Message{ID: e.ID.String()}, time.Unix(0, since))
}

// entryLogger returns a logger with e's queue, message id and trace ids.
func (sh *shard) entryLogger(e *broker.Entry) *slog.Logger {
	log := sh.env.log.With("queue", e.Queue.Name, "message_id", e.ID)
	sc := trace.SpanContext{}
	if d, ok := e.OwnerState.(*delivery); ok && d.span != nil {
		sc = d.span.SpanContext()
	} else if spans, _ := sh.traceState(e); spans != "" {
		sc = tracing.Refs(spans)[0]
	}
	if !sc.IsValid() {
		return log
	}
	return log.With("trace_id", sc.TraceID().String(), "span_id", sc.SpanID().String())
}
