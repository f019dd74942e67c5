package mesh

import (
	"context"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Handle serves an operation, like Endpoint or BroadcastEndpoint.
func Handle[Q, R any](s *Service, op wire.Operation[Q, R], h func(ctx context.Context, q Q) (R, error)) error {
	name := strings.ReplaceAll(strings.TrimPrefix(strings.TrimPrefix(op.Subject, clientwire.Prefix), s.o.Name+"."), ".", "-")
	if op.Broadcast {
		return BroadcastEndpoint(s, name, op.Subject, h)
	}
	return Endpoint(s, name, op.Subject, h)
}

// Call requests an operation and returns the first reply, like Query if it is idempotent and otherwise like Request.
func Call[Q, R any](ctx context.Context, nc *nats.Conn, op wire.Operation[Q, R], q Q) (R, error) {
	if op.Idempotent {
		return Query[R](ctx, nc, op.Subject, q)
	}
	return Request[R](ctx, nc, op.Subject, q)
}

// Sender returns Call for one operation.
func Sender[Q, R any](op wire.Operation[Q, R]) func(context.Context, *nats.Conn, Q) (R, error) {
	return func(ctx context.Context, nc *nats.Conn, q Q) (R, error) { return Call(ctx, nc, op, q) }
}
