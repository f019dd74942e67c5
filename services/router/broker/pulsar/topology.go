//go:build !no_pulsar

package pulsar

import (
	"context"
	"sync/atomic"

	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// subscription is the subscription name on a queue's own topic and on its dead-letter topic.
const subscription = "waybill"

// queueHandle manages the Pulsar topics and subscriptions that make up one queue.
type queueHandle struct {
	driverutil.BaseQueue

	b        *Broker
	fullName string // the broker-independent name
	topic    string // the queue's own topic
	dead     string // the dead-letter topic
	from     source // for the queue of a topic subscriber, its subscription on the shared topic
	// unboundAt is the last message of the shared topic that the queue must receive. It is nil unless an unbind is
	// incomplete.
	unboundAt atomic.Pointer[position]
}

// source identifies a subscription on a topic.
type source struct{ topic, subscription string }

func (s source) String() string { return s.topic + " " + s.subscription }

func (s source) isSet() bool { return s.topic != "" }

var _ driver.Queue = (*queueHandle)(nil)

// queueHandle returns the handle of a queue, given its broker-independent name.
func (b *Broker) queueHandle(queue string) (*queueHandle, error) {
	n, err := scope.Ledger{}.Parse(queue)
	if err != nil {
		return nil, err
	}
	s := &queueHandle{b: b, fullName: queue}
	if s.topic, err = b.names.Format(n); err != nil {
		return nil, err
	}
	if s.dead, err = b.names.Format(n.DeadLetters()); err != nil {
		return nil, err
	}
	switch n.Kind {
	case scope.KindObserver:
		s.from.subscription = "observer:" + n.Member
	case scope.KindGroup:
		s.from.subscription = "@" + n.Member
	default:
		return s, nil
	}
	s.from.topic, err = b.names.Format(scope.TopicName(n.Topic))
	return s, err
}

// own returns the subscription on the queue's own topic.
func (s *queueHandle) own() source { return source{s.topic, subscription} }

// Name returns the name of the queue's own Pulsar topic.
func (s *queueHandle) Name() string { return s.topic }

// Declare creates the queue's own topic and subscription and, if topic is not empty, its
// subscription on that topic. A new subscription on a shared topic receives only messages published
// after its creation.
func (s *queueHandle) Declare(ctx context.Context, _ driver.QueueSpec, topic string) error {
	if err := s.b.declare(ctx, s.own(), earliest); err != nil || topic == "" || !s.from.isSet() {
		return err
	}
	s.unboundAt.Store(nil)
	return s.b.declare(ctx, s.from, latest)
}

// Verify reports whether the queue's own subscription and, if topic is not empty, its subscription
// on that topic still exist.
func (s *queueHandle) Verify(ctx context.Context, topic string) (bool, error) {
	intact, err := s.b.admin.hasSubscription(ctx, s.own())
	if intact && topic != "" && s.from.isSet() {
		intact, err = s.b.admin.hasSubscription(ctx, s.from)
	}
	return intact, s.b.Wrap("failed to verify the subscriptions of "+s.topic, err)
}

// DeclareDLQ creates the queue's dead-letter topic and its subscription.
func (s *queueHandle) DeclareDLQ(ctx context.Context) error {
	return s.b.declare(ctx, source{s.dead, subscription}, earliest)
}

// declare creates a topic and its subscription. Without a subscription, the broker would confirm
// messages and drop them. Calls are serialized, because concurrent creation of a subscription
// resets its position.
func (b *Broker) declare(ctx context.Context, at source, from position) error {
	defer b.declaring.Lock(at.String())()
	err := b.admin.checkUnpartitioned(ctx, at.topic)
	if err == nil {
		err = b.createSubscription(ctx, at, from)
	}
	if err == nil {
		b.knownTopics.Store(at.topic, true)
	}
	return b.Wrap("failed to create topic "+at.topic, err)
}

func (b *Broker) createSubscription(ctx context.Context, at source, from position) error {
	// If a known topic was deleted, the broker's status code depends on its settings.
	if _, known := b.knownTopics.Load(at.topic); known && b.admin.subscribe(ctx, at.topic, at.subscription, from) == nil {
		return nil
	}
	if err := b.admin.createTopic(ctx, at.topic); err != nil {
		return err
	}
	return b.admin.subscribe(ctx, at.topic, at.subscription, from)
}

// Unbind moves the unhandled messages of the queue's subscription on the shared topic to the
// queue's own topic, and then deletes that subscription. Unreadable messages cannot be moved, so with them the
// subscription stays and Unbind fails. Repeated calls then skip the messages that were published after the first one.
func (s *queueHandle) Unbind(ctx context.Context, _ string) error {
	if !s.from.isSet() {
		return nil
	}
	defer s.b.receiving.Lock(s.topic)() // wait until the subscription has no consumer
	last, err := s.lastBound(ctx)
	if err == nil {
		err = s.b.move(ctx, s.from, s.topic, last)
	}
	if err == nil {
		s.b.SetWarnings(s.b.Log, unreadableSource(s.from.String()))
		err = s.b.admin.unsubscribe(ctx, s.from.topic, s.from.subscription)
	}
	return s.b.Wrap("failed to drain and delete subscription "+s.from.subscription+" of "+s.from.topic, err)
}

// lastBound returns unboundAt, and sets it to the topic's newest message on the first call.
func (s *queueHandle) lastBound(ctx context.Context) (position, error) {
	if last := s.unboundAt.Load(); last != nil {
		return *last, nil
	}
	last, err := s.b.admin.lastPosition(ctx, s.from.topic)
	if err == nil {
		s.unboundAt.Store(&last)
	}
	return last, err
}

// Remove deletes the queue's own topic, its dead-letter topic and its subscription on the shared
// topic.
func (s *queueHandle) Remove(ctx context.Context, _ []int64) error {
	return s.b.DeadLetters.Exclude(ctx, s.fullName, func() error { return s.remove(ctx, s.topic, s.dead) })
}

// Trim deletes the queue's own topic and keeps its dead-letter topic.
func (s *queueHandle) Trim(ctx context.Context, _ []int64) error { return s.remove(ctx, s.topic) }

func (s *queueHandle) remove(ctx context.Context, topics ...string) error {
	if s.from.isSet() {
		s.b.SetWarnings(s.b.Log, unreadableSource(s.from.String()))
		if err := s.b.admin.unsubscribe(ctx, s.from.topic, s.from.subscription); err != nil {
			return s.b.Wrap("failed to delete subscription "+s.from.subscription+" of "+s.from.topic, err)
		}
	}
	for _, topic := range topics {
		s.b.writers.stop(topic) // the producer would recreate the topic
		s.b.delayed.deleteTopic(topic)
		s.b.knownTopics.Delete(topic)
		s.b.topicLimits.Delete(topic)
		s.b.clearUnreadable(topic)
		s.b.SetWarnings(s.b.Log, policySource(topic))
		if err := s.b.admin.removeTopic(ctx, topic); err != nil {
			return s.b.Wrap("failed to delete topic "+topic, err)
		}
	}
	return nil
}
