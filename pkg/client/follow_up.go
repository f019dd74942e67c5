package client

import (
	"cmp"
	"context"
	"strings"
	"sync"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

// Emit adds a follow-up: a message to a route of the delivery's execution that is stored if and only if the
// delivery is acknowledged. An attempt that fails, times out or is revoked emits nothing, so retries do not
// multiply a pipeline's work. If both routes use the builtin broker, each follow-up is stored exactly once.
//
// Emit copies data and does not block. Follow-ups keep their order and continue the handler's trace. It is safe
// for concurrent use until the handler returns, and returns INVALID_ARGS afterwards.
//
// Emit returns UNSUPPORTED for the delivery of a job or a topic. It returns PAYLOAD_TOO_LARGE if data exceeds the
// mesh's payload limit, and once the follow-ups would exceed 3.75 MiB, counting about 150 bytes of overhead each, or
// 15/16 of a smaller NATS max_payload. An error does not affect the other follow-ups. If the mesh refuses a follow-up,
// for example because its broker lacks an option, the handler's message is dead-lettered.
func (d *Delivery) Emit(route string, data []byte, opts ...PublishOption) error {
	if d.handlerCtx.Context == nil {
		return protocol.Errorf(protocol.CodeInvalidArgs, "cannot emit to %.200q: the delivery did not come from a client", route)
	}
	if d.Route == "" {
		return protocol.Errorf(protocol.CodeUnsupported, "cannot emit to %.200q: only the handler of an execution's route can emit; publish the message instead", route)
	}
	m := newMessage(Queue(d.Execution, route), data, opts)
	msg, err := m.encode(&d.handlerCtx)
	if err != nil {
		return err
	}
	f := frame.FollowUp{Route: m.To.routeIn(d.Execution), Headers: msg.Header, Body: msg.Data}
	return d.emitted.add(&f, d.Execution, frame.MaxFollowUpsSize(d.assignment.worker.c.nc.MaxPayload()))
}

// routeIn returns the route of d if d is a queue of the execution, and "" otherwise.
func (d Destination) routeIn(execution string) string {
	if route, ok := strings.CutPrefix(d.shardKey, scope.ScopedName(execution, "")); ok {
		return route
	}
	return ""
}

// followUpBuffer collects the follow-ups of one running handler.
type followUpBuffer struct {
	mu       sync.Mutex
	frame    []byte
	size     int // the sum of frame.FollowUp.Size
	isSealed bool

	payloadLimit uint32 // see frame.Delivery
}

// add appends f, unless its payload is too large or the total size would exceed limit.
func (b *followUpBuffer) add(f *frame.FollowUp, execution string, limit int) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.isSealed {
		return protocol.Errorf(protocol.CodeInvalidArgs, "cannot emit to %q: the handler has returned; wait for its goroutines before returning", f.Route)
	}
	if maxPayload := int(cmp.Or(b.payloadLimit, protocol.DefaultMaxPayload)); len(f.Body) > maxPayload {
		return protocol.Errorf(protocol.CodePayloadTooLarge,
			"cannot emit to %q: the payload of %d bytes exceeds the limit of %d; store it elsewhere and emit a reference", f.Route, len(f.Body), maxPayload)
	}
	size := b.size + f.Size(execution)
	if size > limit {
		return protocol.Errorf(protocol.CodePayloadTooLarge,
			"cannot emit to %q: follow-ups of %d bytes exceed the limit of %d per delivery; emit a part, and a continuation message for the rest", f.Route, size, limit)
	}
	b.frame, b.size = frame.AppendFollowUp(b.frame, f), size
	return nil
}

// seal refuses further follow-ups. It returns their frame if the outcome is an acknowledgment, and nil otherwise.
func (b *followUpBuffer) seal(outcome protocol.Outcome) (followUps []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if outcome == protocol.Acknowledged {
		followUps = b.frame
	}
	b.frame, b.isSealed = nil, true
	return followUps
}

// deliveryContext is a context that identifies a running delivery. Unlike context.WithValue, it can be a field of
// the Delivery, which saves an allocation per message.
type deliveryContext struct {
	context.Context

	delivery *Delivery
}

type deliveryKey struct{}

func (c *deliveryContext) Value(key any) any {
	if key == (deliveryKey{}) {
		return c.delivery
	}
	return c.Context.Value(key)
}

// setParent marks msg if a handler publishes it to its own execution, so that a closed execution accepts it.
func setParent(ctx context.Context, to Destination, msg *nats.Msg) {
	if d, ok := ctx.Value(deliveryKey{}).(*Delivery); ok && d.Route != "" && to.routeIn(d.Execution) != "" {
		setHeader(msg, clientwire.HeaderParent, lastToken(d.record.key))
	}
}
