package mesh

import (
	"context"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/tracing"
)

// newTracedMsg returns a request whose headers carry the trace context of ctx, if any.
func newTracedMsg(ctx context.Context, subject string, body []byte) *nats.Msg {
	msg := &nats.Msg{Subject: subject, Data: body, Header: nats.Header{}}
	tracing.Inject(ctx, tracing.Headers(msg.Header))
	return msg
}

// extractTrace returns ctx with the trace context from msg's headers, if any.
func extractTrace(ctx context.Context, msg *nats.Msg) context.Context {
	if len(msg.Header) == 0 {
		return ctx
	}
	return tracing.Extract(ctx, tracing.Headers(msg.Header))
}
