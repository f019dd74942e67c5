package client

import (
	"cmp"
	"context"
	"fmt"
	"uuid"

	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Listen creates a listener, a non-durable subscription to a topic, and returns once the mesh
// stores messages for it. Each message gets one attempt. If the handler fails or exceeds its
// Timeout (default protocol.DefaultTimeoutMs), the message is dead-lettered for this listener only.
// Unhandled messages are discarded when the listener stops or its process exits. Use Observe for
// durability and retries.
//
// Listen accepts the options Name, Concurrency, Timeout and InExecution, and returns the same
// errors as Work.
func (c *Client) Listen(ctx context.Context, topic string, h Handler, opts ...WorkOption) (*Worker, error) {
	spec, err := topicSpec(protocol.KindListen, topic, h, opts)
	if err != nil {
		return nil, err
	}
	return c.subscribe(ctx, spec, h)
}

// Observe creates an observer, a durable subscription to a topic, and returns once the mesh stores
// messages for it. The observer has its own queue (see ObserverID) or shares one (see
// ConsumerGroup). A failed message is retried for this observer only, up to MaxRetries attempts.
// Timeout defaults to the mesh's activation_timeout_ms setting (initially
// protocol.DefaultObserverTimeoutMs).
//
// The queue of an observer with an ObserverID or a ConsumerGroup keeps receiving the topic while the observer is offline,
// until its Retention ends or an operator removes it. The next observer with the same id receives those messages.
//
// In addition to the errors of Work, Observe returns OBSERVER_ID_CONFLICT if another worker holds
// the id or held it recently.
func (c *Client) Observe(ctx context.Context, topic string, h Handler, opts ...WorkOption) (*Worker, error) {
	spec, err := observerSpec(topic, h, opts)
	if err != nil {
		return nil, err
	}
	return c.subscribe(ctx, spec, h)
}

// ObserveFunction is like Observe, but its handler is a function that this client serves with
// Handle. The function receives the payload, and its output is discarded. While the client does not
// serve the function, the observer is inactive and messages stay queued without consuming attempts.
// An empty namespace means the client's namespace.
func (c *Client) ObserveFunction(ctx context.Context, topic, namespace, id string, opts ...WorkOption) (*Worker, error) {
	target := clientwire.FunctionSpec{Namespace: cmp.Or(namespace, c.namespace), ID: id}
	if _, err := functionSubject(target.Namespace, target.ID); err != nil {
		return nil, err
	}
	h := c.session.functionHandler(target)
	spec, err := observerSpec(topic, h, opts)
	if err != nil {
		return nil, err
	}
	spec.Target = &target
	return c.subscribe(ctx, spec, h)
}

func observerSpec(topic string, h Handler, opts []WorkOption) (clientwire.SubscriptionSpec, error) {
	spec, err := topicSpec(protocol.KindObserve, topic, h, opts)
	switch {
	case spec.ObserverID != "":
		spec.Ref = clientwire.RefStableID
	case spec.Group == "":
		spec.ObserverID = uuid.NewV4().String()
	}
	return spec, err
}

// functionHandler returns a Handler that calls target, or requeues the delivery if target is not
// being served.
func (p *session) functionHandler(target clientwire.FunctionSpec) Handler {
	return func(ctx context.Context, d *Delivery) error {
		f := p.function(target)
		if f == nil {
			return inactiveError{target}
		}
		_, err := f.handler(ctx, d.Data)
		return err
	}
}

// function returns the served function that matches target, or nil.
func (p *session) function(target clientwire.FunctionSpec) *Function {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, f := range p.functions {
		if f.spec == target {
			return f
		}
	}
	return nil
}

// inactiveError requeues a delivery to an observer whose function is not being served.
type inactiveError struct{ target clientwire.FunctionSpec }

func (e inactiveError) Error() string {
	return fmt.Sprintf("%s: the function %s in namespace %s is not served", protocol.CodeObserverNotActive, e.target.ID, e.target.Namespace)
}

func topicSpec(kind protocol.Kind, topic string, h Handler, opts []WorkOption) (clientwire.SubscriptionSpec, error) {
	spec, err := newSpec(kind, h, opts)
	if err != nil {
		return spec, err
	}
	spec.Kind = kind
	if spec.Topic, err = scope.Topic(topic); err != nil {
		return spec, err
	}
	if kind == protocol.KindListen && (spec.MaxRetries > 1 || spec.ObserverID+spec.Group != "") {
		return spec, protocol.Errorf(protocol.CodeInvalidArgs, "MaxRetries above 1, ObserverID and ConsumerGroup do not apply to Listen, which is not durable: omit them or use Observe")
	}
	return spec, nil
}

// ObserverID sets the id of an observer's durable queue. Only one worker can hold an id at a time.
// A worker that restarts with the same Name and Namespace reclaims its id and receives the messages
// queued meanwhile. The default is a random UUID, whose queue becomes an orphan 30 seconds after the
// observer stops.
//
// In a ConsumerGroup, the id only identifies the member, and replicas can share it. A member's Filter replaces the
// previous one of that id.
func ObserverID(id string) WorkOption {
	return workFunc(func(o *workOptions) error {
		o.observerID = id
		return scope.CheckObserver(id)
	})
}

// ConsumerGroup makes the observer share one durable queue with all observers of the topic that use
// the same name, in any process. Each message is delivered to one member of the group.
func ConsumerGroup(name string) WorkOption {
	return workFunc(func(o *workOptions) error {
		o.group = name
		return scope.CheckGroup(name)
	})
}

// InExecution assigns a topic subscription to an execution, whose id then appears in the
// subscription's name. The subscription receives the same messages, because topics are shared by
// all executions.
func InExecution(execution string) WorkOption {
	return workFunc(func(o *workOptions) error {
		o.execution = execution
		return scope.CheckExecution(execution)
	})
}

// ObserverID returns the observer's id. It is empty for other subscriptions, and for a consumer
// group member that set no id.
func (w *Worker) ObserverID() string { return w.spec.ObserverID }

// Dispose is an alias for Stop. No messages are delivered after it returns. An observer's id is
// released, and its queue remains and keeps receiving the topic for the retention period.
func (w *Worker) Dispose(ctx context.Context) error { return w.Stop(ctx) }

// Filter delivers only the messages that match f to an observer; see package filter for the syntax.
// Other messages are acknowledged without calling the handler, and a payload that is not JSON is
// dead-lettered. By default all messages are delivered.
func Filter(f string) WorkOption {
	return workFunc(func(o *workOptions) error {
		compiled, err := filter.Compile([]byte(f))
		if err != nil || compiled.MatchesAll() {
			return err
		}
		o.filters, err = compiled.MarshalJSON()
		return err
	})
}
