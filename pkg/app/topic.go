package app

import (
	"cmp"
	"context"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Topic is a topic whose payloads have type T, which can be any type that JSON can represent.
type Topic[T any] struct {
	app  *App
	name string
}

// NewTopic declares a topic. Its name has no application prefix, because applications share topics.
func NewTopic[T any](a *App, name string) *Topic[T] {
	a.catalog.report("the topic "+name, scope.CheckTopic(name))
	return &Topic[T]{app: a, name: name}
}

// Publish returns once payload is stored for all subscribers of the topic. It returns INVALID_ARGS if payload is invalid
// or would not arrive unchanged, and the errors of [client.Client.Publish].
func (t *Topic[T]) Publish(ctx context.Context, payload T, opts ...client.PublishOption) (*client.Receipt, error) {
	data, err := encodeShared(t.app, "the topic "+t.name, payload)
	if err != nil {
		return nil, err
	}
	if r := recordingOf(ctx); r != nil {
		r.add(&r.Published, Recorded{Name: t.name, Args: payload, Options: describeOptions(opts)})
		return new(client.Receipt), nil
	}
	c, err := t.app.Client(ctx)
	if err != nil {
		return nil, err
	}
	return c.Publish(ctx, client.Topic(t.name), data, opts...)
}

// Observer declares a durable subscriber, which is the consumer group APPLICATION.NAME in the mesh. The application's
// workers share its queue, which exists once the first of them has started. The options are those of
// [client.Client.Observe], and App.Run returns their errors. Set the concurrency with Subscriber.Work.
func (t *Topic[T]) Observer(name string, opts ...client.WorkOption) *Subscriber[T] {
	group := client.ConsumerGroup(t.app.qualify(name))
	member := client.ObserverID("app") // all workers are one member, so a new version's filter replaces the old one
	return t.subscriber(kindObserver, name, append([]client.WorkOption{group, member}, opts...))
}

// Listener declares a non-durable subscriber. Each worker that serves it receives every message that is published while
// that worker runs. The options are those of [client.Client.Listen], and App.Run returns their errors. Set the
// concurrency with Subscriber.Work.
func (t *Topic[T]) Listener(name string, opts ...client.WorkOption) *Subscriber[T] {
	return t.subscriber(kindListener, name, opts)
}

func (t *Topic[T]) subscriber(kind, name string, opts []client.WorkOption) *Subscriber[T] {
	s := &target{app: t.app, kind: kind, name: t.app.qualify(name), topic: t.name, subscription: opts}
	t.app.catalog.report(s.String(), cmp.Or(scope.CheckGroup(s.name), t.app.catalog.addTarget(s)))
	return &Subscriber[T]{s}
}

// Subscriber is an observer or listener of a Topic.
type Subscriber[T any] struct{ target *target }

// Work sets the handler with which App.Run serves the subscriber, and replaces any previous one. It panics during Run.
func (s *Subscriber[T]) Work(f func(context.Context, T) error, opts ...WorkOption) {
	setHandler(s.target, withNoResult(f), opts)
}
