package client

import (
	"context"
	"strings"

	"github.com/waybill-mq/waybill/pkg/scope"
)

// Scoped is a Client confined to the queues of one execution (one run of a pipeline). Create one
// with scope.Scoped(c, execution).
type Scoped = scope.ScopedQueue[PublishOption, *Receipt, Handler, WorkOption, *Worker]

// PublishTo publishes to a destination given by its full name, /queue/<execution>/<route> or
// /topic/<topic>. It returns INVALID_NAME for any other name. It implements scope.Queue.
func (c *Client) PublishTo(ctx context.Context, name string, data []byte, opts ...PublishOption) (*Receipt, error) {
	if strings.HasPrefix(name, scope.TopicPrefix) {
		return c.Publish(ctx, Topic(name), data, opts...)
	}
	execution, route, err := scope.ParseScoped(name)
	if err != nil {
		return nil, err
	}
	return c.Publish(ctx, Queue(execution, route), data, opts...)
}

// SubscribeTo implements scope.Queue. It calls Work for /queue/<execution>/<route>. For
// /topic/<topic> it calls Observe if opts include ObserverID or ConsumerGroup, and Listen
// otherwise. It returns INVALID_NAME for any other name.
func (c *Client) SubscribeTo(ctx context.Context, name string, identity scope.Subscriber, h Handler, opts ...WorkOption) (*Worker, error) {
	// Remove the ":<execution id prefix>" suffix from the name, because the registry appends it
	// again.
	subscriber := strings.TrimSuffix(identity.Name, scope.SubscriptionName("", identity.Execution))
	opts = append([]WorkOption{Name(subscriber)}, opts...)
	if !strings.HasPrefix(name, scope.TopicPrefix) {
		execution, route, err := scope.ParseScoped(name)
		if err != nil {
			return nil, err
		}
		return c.Work(ctx, execution, route, h, opts...)
	}
	opts = append([]WorkOption{InExecution(identity.Execution)}, opts...)
	var o workOptions
	for _, opt := range opts {
		_ = opt.work(&o) // Observe and Listen report an invalid option
	}
	if o.observerID != "" || o.group != "" {
		return c.Observe(ctx, name, h, opts...)
	}
	return c.Listen(ctx, name, h, opts...)
}
