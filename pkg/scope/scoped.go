package scope

import (
	"context"
	"strings"
)

// Queue is the interface that Scoped wraps; *client.Client implements it. Names
// have the form /queue/<execution>/<route> or /topic/<topic>. The type parameters
// are the implementation's own types, which the wrapper forwards unchanged. The
// compiler infers them.
type Queue[PubOption, Receipt, Handler, SubOption, Subscription any] interface {
	PublishTo(ctx context.Context, name string, data []byte, opts ...PubOption) (Receipt, error)
	SubscribeTo(ctx context.Context, name string, identity Subscriber, h Handler, opts ...SubOption) (Subscription, error)
}

// Subscriber identifies a subscription made through a ScopedQueue.
type Subscriber struct {
	// Name is the display name, including the suffix that SubscriptionName adds.
	Name string
	// Execution is the complete execution id.
	Execution string
}

// ScopedQueue confines a Queue to one execution (a pipeline run). It rewrites each route (a bare
// queue name) to /queue/<execution>/<route>. Topics (/topic/<topic>) are shared by all executions
// and are not rewritten. It is safe for concurrent use if the Queue is.
type ScopedQueue[P, R, H, O, S any] struct {
	queue     Queue[P, R, H, O, S]
	execution string
}

// Scoped returns q confined to an execution, or INVALID_NAME if the execution id
// is invalid.
func Scoped[P, R, H, O, S any](q Queue[P, R, H, O, S], execution string) (*ScopedQueue[P, R, H, O, S], error) {
	if err := CheckExecution(execution); err != nil {
		return nil, err
	}
	return &ScopedQueue[P, R, H, O, S]{queue: q, execution: execution}, nil
}

// Publish publishes to a route of the execution or to a topic. It returns
// INVALID_NAME if name is invalid or belongs to another execution.
func (s *ScopedQueue[P, R, H, O, S]) Publish(ctx context.Context, name string, data []byte, opts ...P) (R, error) {
	name, err := s.rewrite(name)
	if err != nil {
		var none R
		return none, err
	}
	return s.queue.PublishTo(ctx, name, data, opts...)
}

// Subscribe subscribes to a route of the execution or to a topic. The subscription
// is listed as SubscriptionName(subscriber, execution). Subscribe returns
// INVALID_NAME if either name is invalid or the queue belongs to another execution.
func (s *ScopedQueue[P, R, H, O, S]) Subscribe(ctx context.Context, name, subscriber string, h H, opts ...O) (S, error) {
	name, err := s.rewrite(name)
	if err == nil {
		err = CheckSubscription(subscriber)
	}
	if err != nil {
		var none S
		return none, err
	}
	identity := Subscriber{Name: SubscriptionName(subscriber, s.execution), Execution: s.execution}
	return s.queue.SubscribeTo(ctx, name, identity, h, opts...)
}

func (s *ScopedQueue[P, R, H, O, S]) rewrite(name string) (string, error) {
	if strings.HasPrefix(name, TopicPrefix) {
		topic, err := Topic(name)
		return TopicPrefix + topic, err
	}
	route, err := Route(s.execution, name)
	return ScopedName(s.execution, route), err
}
