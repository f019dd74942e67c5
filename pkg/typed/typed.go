// Package typed adds payload types to the Go SDK. A declaration binds a name to a type, so that the
// compiler checks that publishers and handlers agree:
//
//	const Orders typed.Route[Order] = "orders"
//
//	_, err = Orders.Publish(ctx, c, "run-1", Order{ID: 7})
//
//	_, err = Orders.Work(ctx, c, "run-1", func(ctx context.Context, d *client.Delivery, o Order) error {
//		return ship(ctx, o)
//	})
//
// Payloads are plain JSON (see encoding/json), so programs in other languages can exchange them.
// Unknown fields are ignored, which lets a publisher add a field before its workers are upgraded.
//
// A message that cannot be decoded is dead-lettered without running the handler, because a retry
// would fail in the same way. A value that cannot be encoded returns INVALID_ARGS and is not sent.
// All other errors are those of the client.Client method with the same name.
package typed

import (
	"context"
	"encoding/json"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Handler is a client.Handler that also receives the decoded payload.
type Handler[T any] func(ctx context.Context, d *client.Delivery, payload T) error

// Decode returns a client.Handler that decodes each payload and calls h, or nil if h is nil. Use it
// with APIs that take a client.Handler, such as client.Scoped and client.Middleware.
func Decode[T any](h Handler[T]) client.Handler {
	if h == nil {
		return nil // the client refuses a nil handler
	}
	return func(ctx context.Context, d *client.Delivery) error {
		payload, err := decode[T](d.Data)
		if err != nil {
			return err
		}
		return h(ctx, d, payload)
	}
}

// Route is the name of a queue whose payloads have type T. Each execution has its own queue with
// this name.
type Route[T any] string

// Publish stores payload in the route's queue of an execution.
func (r Route[T]) Publish(ctx context.Context, c *client.Client, execution string, payload T, opts ...client.PublishOption) (*client.Receipt, error) {
	return publish(ctx, c, client.Queue(execution, string(r)), payload, opts)
}

// Work subscribes h to the route's queue of an execution.
func (r Route[T]) Work(ctx context.Context, c *client.Client, execution string, h Handler[T], opts ...client.WorkOption) (*client.Worker, error) {
	return c.Work(ctx, execution, string(r), Decode(h), opts...)
}

// WorkAll subscribes h to the route in every present and future execution.
func (r Route[T]) WorkAll(ctx context.Context, c *client.Client, h Handler[T], opts ...client.WorkOption) (*client.Worker, error) {
	return c.WorkAll(ctx, string(r), Decode(h), opts...)
}

// Emit adds a follow-up for the route, which is stored when d is acknowledged. See client.Delivery.Emit.
func (r Route[T]) Emit(d *client.Delivery, payload T, opts ...client.PublishOption) error {
	data, err := encode(payload)
	if err != nil {
		return err
	}
	return d.Emit(string(r), data, opts...)
}

// PublishFrom immediately stores payload in the route's queue of d's execution. See client.Delivery.Publish.
func (r Route[T]) PublishFrom(ctx context.Context, d *client.Delivery, payload T, opts ...client.PublishOption) (*client.Receipt, error) {
	data, err := encode(payload)
	if err != nil {
		return nil, err
	}
	return d.Publish(ctx, string(r), data, opts...)
}

// Topic is the name of a topic whose payloads have type T.
type Topic[T any] string

// Publish sends payload to all subscribers of the topic.
func (t Topic[T]) Publish(ctx context.Context, c *client.Client, payload T, opts ...client.PublishOption) (*client.Receipt, error) {
	return publish(ctx, c, client.Topic(string(t)), payload, opts)
}

// Observe subscribes h to the topic with a durable queue.
func (t Topic[T]) Observe(ctx context.Context, c *client.Client, h Handler[T], opts ...client.WorkOption) (*client.Worker, error) {
	return c.Observe(ctx, string(t), Decode(h), opts...)
}

// Listen subscribes h to the topic without a durable queue.
func (t Topic[T]) Listen(ctx context.Context, c *client.Client, h Handler[T], opts ...client.WorkOption) (*client.Worker, error) {
	return c.Listen(ctx, string(t), Decode(h), opts...)
}

func publish(ctx context.Context, c *client.Client, to client.Destination, payload any, opts []client.PublishOption) (*client.Receipt, error) {
	data, err := encode(payload)
	if err != nil {
		return nil, err
	}
	return c.Publish(ctx, to, data, opts...)
}

func encode(v any) ([]byte, error) {
	data, err := json.Marshal(v)
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "cannot encode %T as JSON: %v", v, err)
	}
	return data, nil
}

// decode returns an error that dead-letters a delivery, and that a function's caller receives as
// INVALID_ARGS.
func decode[T any](data []byte) (v T, err error) {
	if err := json.Unmarshal(data, &v); err != nil {
		return v, client.Reject(protocol.Errorf(protocol.CodeInvalidArgs, "cannot decode the JSON payload as %T: %v", v, err))
	}
	return v, nil
}
