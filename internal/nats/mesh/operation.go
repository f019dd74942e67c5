package mesh

import (
	"context"
	"fmt"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Handle serves an operation, like Endpoint or BroadcastEndpoint.
func Handle[Q, R any](s *Service, op wire.Operation[Q, R], h func(ctx context.Context, q Q) (R, error)) error {
	name := strings.ReplaceAll(strings.TrimPrefix(strings.TrimPrefix(op.Subject, clientwire.Prefix), s.o.Name+"."), ".", "-")
	if !op.Idempotent && s.o.CheckChange != nil {
		h = checked(s.o.CheckChange, h)
	}
	if op.PerApplication {
		h = confined(s, h)
	}
	if op.Broadcast {
		return BroadcastEndpoint(s, name, op.Subject, h)
	}
	return Endpoint(s, name, op.Subject, h)
}

// checked returns a handler that calls h unless check fails.
func checked[Q, R any](check func() error, h func(context.Context, Q) (R, error)) func(context.Context, Q) (R, error) {
	return func(ctx context.Context, q Q) (none R, _ error) {
		if err := check(); err != nil {
			return none, err
		}
		return h(ctx, q)
	}
}

// confined returns a handler that limits each request, which must be a wire.Confinable, to its sender's applications.
// That includes the requests that the gateway or another service sends on a user's behalf.
func confined[Q, R any](s *Service, h func(context.Context, Q) (R, error)) func(context.Context, Q) (R, error) {
	return func(ctx context.Context, q Q) (none R, _ error) {
		name := UserOf(ctx)
		if name == "" || name == protocol.LocalUser {
			return h(ctx, q)
		}
		request, isConfinable := any(&q).(wire.Confinable)
		if !isConfinable || s.o.User == nil {
			return none, fmt.Errorf("cannot confine a %T to the applications of user %s", q, name)
		}
		user, err := s.o.User(ctx, name)
		if err == nil && len(access.ConfinementOf(user)) > 0 {
			err = request.Confine(access.ConfinementOf(user))
		}
		if err != nil {
			return none, err
		}
		return h(ctx, q)
	}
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
