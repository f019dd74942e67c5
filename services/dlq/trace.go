package dlq

import (
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

// tracerName is the instrumentation scope of the service's spans.
const tracerName = "github.com/waybill-mq/waybill/services/dlq"

// traceDeadLetter records a span for a message that was dead-lettered.
func (d *dlqShard) traceDeadLetter(m *message.Message, meta *message.Meta) {
	if d.tracer == nil || meta.Spans == "" {
		return
	}
	d.tracer.RecordDeadLetter(meta.Spans, tracing.NewDestination(meta.Queue),
		tracing.Message{ID: m.ID.String(), Size: len(m.Body), Attempt: meta.Attempt, Generation: meta.Generation, Labels: m.Labels()},
		time.Unix(0, meta.LastFailure), meta.Reason)
}

// traceOp records a span for a redrive or discard, with the span context "by" as its parent. It
// returns the encoded span references that link the message's next attempt to the trace.
func (d *dlqShard) traceOp(by trace.SpanContext, action string, e *ledger.Entry) (spans string) {
	spans, _ = d.ledger.TraceState(e)
	if d.tracer == nil || spans == "" {
		return spans
	}
	return d.tracer.RecordAdmin(by, action, spans, tracing.NewDestination(e.Queue.Name), tracing.Message{ID: e.ID.String(), Generation: e.Generation})
}

// redriveSpanRef returns the redrive span from the result of traceOp, or nil if there is none.
func redriveSpanRef(spans string) []byte {
	if refs := tracing.Refs(spans); len(refs) > 1 {
		return []byte(tracing.Ref(refs[1]))
	}
	return nil
}
