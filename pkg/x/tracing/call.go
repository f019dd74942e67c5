package tracing

import (
	"context"

	semconv "go.opentelemetry.io/otel/semconv/v1.43.0"
	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// StartCall starts the span of a call to f, named <namespace>/<id>. kind is trace.SpanKindClient for
// the caller and trace.SpanKindServer for the handler. The returned context carries the sampling
// decision even if the span is nil.
func (t *Tracer) StartCall(ctx context.Context, kind trace.SpanKind, f clientwire.FunctionSpec) (context.Context, trace.Span) {
	if parent := trace.SpanContextFromContext(ctx); t == nil || parent.IsValid() && !parent.IsSampled() {
		return ctx, nil
	}
	method := f.Namespace + "/" + f.ID
	ctx, span := t.tracer.Start(ctx, method, trace.WithSpanKind(kind),
		trace.WithAttributes(semconv.RPCSystemNameKey.String("waybill"), semconv.RPCMethod(method)))
	if !span.IsRecording() {
		return ctx, nil
	}
	return ctx, span
}

// EndCall ends the span of a function call that returned err. span may be nil.
func EndCall(span trace.Span, err error) {
	if span == nil {
		return
	}
	if err != nil {
		fail(span, string(protocol.AsError(err).Code), err.Error())
	}
	span.End()
}
