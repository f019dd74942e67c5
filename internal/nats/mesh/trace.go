package mesh

import (
	"context"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

// newRequest returns a request to send on nc. Its headers carry the trace context and the user of
// ctx, if any, and mark a step of an operation that is recorded in the audit log.
func newRequest(ctx context.Context, nc *nats.Conn, subject string, body []byte) *nats.Msg {
	msg := &nats.Msg{Subject: Subject(nc, subject), Data: body, Header: nats.Header{}}
	tracing.Inject(ctx, tracing.Headers(msg.Header))
	if user := UserOf(ctx); user != "" {
		msg.Header.Set(wire.HeaderUser, user)
	}
	if ctx.Value(auditedKey{}) != nil {
		msg.Header.Set(headerAudited, "1")
	}
	if id, ok := ctx.Value(requestIDKey{}).(string); ok {
		msg.Header.Set(clientwire.HeaderRequestID, id)
	}
	setAdmissionHeaders(ctx, msg.Header)
	return msg
}

// extractTrace returns ctx with the trace context from msg's headers, if any.
func extractTrace(ctx context.Context, msg *nats.Msg) context.Context {
	if len(msg.Header) == 0 {
		return ctx
	}
	return tracing.Extract(ctx, tracing.Headers(msg.Header))
}
