package client

import (
	"context"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// WorkAll subscribes h to a route in every execution (run of a pipeline), including those that start
// later. The executions take turns, and Concurrency limits the handlers of all of them together. Its
// default is protocol.DefaultConcurrency. Delivery.Execution names each message's execution, and
// Delivery.Emit adds messages to it.
//
// Queue options, such as FIFO, apply to the route's queue in each execution, unless a worker of that
// execution alone (see Work) has set them. A restricted user receives only the executions that it may
// use. The errors are those of Work.
func (c *Client) WorkAll(ctx context.Context, route string, h Handler, opts ...WorkOption) (*Worker, error) {
	spec, err := routeSpec(h, opts)
	if err != nil {
		return nil, err
	}
	if spec.Route, err = scope.BareRoute(route); err != nil {
		return nil, err
	}
	spec.AllExecutions = true
	if spec.Concurrency == nil { // each router applies the limit separately, so the client must know it
		limit := protocol.DefaultConcurrency
		spec.Concurrency = &limit
	}
	return c.subscribe(ctx, spec, h)
}

// Publish immediately publishes a message to a route of the delivery's execution, or to /topic/<topic>. Each
// attempt of the handler publishes it again, so prefer Emit for the next stage of a pipeline. A closed execution
// accepts the message while the handler is running. Pass the handler's context to continue its trace.
//
// In addition to the errors of Client.Publish, it returns INVALID_NAME for a queue of another execution,
// and INVALID_ARGS if the delivery has no execution or did not come from a client.
func (d *Delivery) Publish(ctx context.Context, name string, data []byte, opts ...PublishOption) (*Receipt, error) {
	w := d.assignment.worker
	switch {
	case w == nil:
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "cannot publish to %.200q: the delivery did not come from a client", name)
	case strings.HasPrefix(name, scope.TopicPrefix):
		return w.c.Publish(ctx, Topic(name), data, opts...)
	case d.Execution == "":
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "cannot publish to route %.200q: the delivery belongs to no execution; use Client.Publish and name one", name)
	default:
		return w.c.Publish(&deliveryContext{ctx, d}, Queue(d.Execution, name), data, opts...)
	}
}
