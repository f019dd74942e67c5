//go:build !no_artemis

package artemis

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// Routing types, and the header that selects one.
const (
	anycast         = "ANYCAST"
	multicast       = "MULTICAST"
	destinationType = "destination-type"
)

// queueHandle manages one queue on the broker, together with its dead-letter queue and topic
// binding.
type queueHandle struct {
	driverutil.BaseQueue

	b                   *Broker
	fullName            string // the broker-independent name
	queue, dead         string // STOMP destinations of the queue and its DLQ
	address, deadletter string // their addresses on the broker
}

var _ driver.Queue = (*queueHandle)(nil)

// queueHandle returns the handle of a queue, given its broker-independent name.
func (b *Broker) queueHandle(queue string) (*queueHandle, error) {
	n, err := scope.Ledger{}.Parse(queue)
	if err != nil {
		return nil, err
	}
	s := &queueHandle{b: b, fullName: queue}
	if s.queue, err = (scope.STOMP{}).Format(n); err != nil {
		return nil, err
	}
	if s.dead, err = (scope.STOMP{}).Format(n.DeadLetters()); err != nil {
		return nil, err
	}
	if s.address, err = b.physical(s.queue); err != nil {
		return nil, err
	}
	s.deadletter, err = b.physical(s.dead)
	return s, err
}

// physical returns the broker's address for a STOMP destination.
func (b *Broker) physical(destination string) (string, error) {
	if address, ok := b.stripPrefix(destination); ok {
		return address, nil
	}
	return "", protocol.Errorf(protocol.CodeInvalidName, "%s is not a STOMP queue or topic destination", destination)
}

// stripPrefix is like physical, but reports an invalid destination with false.
func (b *Broker) stripPrefix(destination string) (address string, ok bool) {
	switch {
	case strings.HasPrefix(destination, scope.QueuePrefix):
		return strings.TrimPrefix(destination, b.queuePrefix), true
	case strings.HasPrefix(destination, scope.TopicPrefix):
		return strings.TrimPrefix(destination, b.topicPrefix), true
	}
	return "", false
}

// topicOf returns a topic's STOMP destination and its address on the broker.
func (b *Broker) topicOf(topic string) (destination, address string, err error) {
	if destination, err = (scope.STOMP{}).Format(scope.TopicName(topic)); err != nil {
		return "", "", err
	}
	address, err = b.physical(destination)
	return destination, address, err
}

// properties configures a queue or a divert in a management operation.
type properties map[string]any

// MarshalText encodes the properties as JSON, which the operations expect as a string.
func (p properties) MarshalText() ([]byte, error) { return json.Marshal(map[string]any(p)) }

// durableQueue returns the configuration of a queue that outlives its consumers and broker
// restarts.
func durableQueue(name string, exclusive bool) properties {
	q := temporaryQueue(name, anycast)
	q["durable"], q["auto-delete"], q[exclusiveAttribute] = true, false, exclusive
	return q
}

// temporaryQueue returns the argument of createQueue. It sets every property that an address setting
// could otherwise override.
func temporaryQueue(name, routing string) properties {
	return properties{
		nameAttribute: name, addressAttribute: name, "routing-type": routing, "durable": false, "auto-delete": true, "max-consumers": -1, "ring-size": -1,
		"last-value": false, "non-destructive": false, "purge-on-no-consumers": false, "consumers-before-dispatch": 0, "group-buckets": -1,
		"auto-create-address": true,
	}
}

// Name returns the queue's STOMP destination.
func (s *queueHandle) Name() string { return s.queue }

// Declare creates the queue if it does not exist, and binds it to topic if topic is not empty.
func (s *queueHandle) Declare(ctx context.Context, spec driver.QueueSpec, topic string) error {
	if err := s.create(ctx, s.address, spec.FIFO); err != nil || topic == "" {
		return err
	}
	return s.bind(ctx, topic)
}

// Verify reports whether the queue and its binding to topic still exist. A queue without a topic is
// not checked, because a direct publish recreates it.
func (s *queueHandle) Verify(ctx context.Context, topic string) (bool, error) {
	if topic == "" {
		return true, nil
	}
	_, address, err := s.b.topicOf(topic)
	if err != nil {
		return false, err
	}
	replies, err := s.b.call(ctx, request{resource: onQueue(s.address), attribute: addressAttribute}, bindingsOf(address))
	if err != nil {
		return false, err
	}
	if err = errors.Join(replies[0].err, replies[1].err); isNotFound(err) {
		return false, nil
	}
	return s.isBound(replies[1]), s.b.Wrap("failed to verify queue "+s.address, err)
}

func bindingsOf(address string) request {
	return request{resource: "address." + address, attribute: "bindingNames"}
}

// isBound reports whether the reply to bindingsOf lists the queue's divert.
func (s *queueHandle) isBound(bindings response) bool {
	var names []string
	return json.Unmarshal(bindings.value, &names) == nil && slices.Contains(names, s.divert())
}

// DeclareDLQ creates the queue's dead-letter queue if it does not exist.
func (s *queueHandle) DeclareDLQ(ctx context.Context) error {
	return s.create(ctx, s.deadletter, false)
}

// create creates a queue if it does not exist. It rejects an existing queue that is bound to
// another address, because that queue would silently receive nothing.
func (s *queueHandle) create(ctx context.Context, name string, exclusive bool) error {
	replies, err := s.b.call(ctx,
		request{resource: onBroker, operation: opCreateQueue, arguments: []any{durableQueue(name, exclusive), true}},
		request{resource: onQueue(name), attribute: addressAttribute},
		request{resource: onQueue(name), attribute: exclusiveAttribute},
		settingsOf(name),
	)
	if err == nil {
		err = errors.Join(replies[0].err, replies[1].err)
	}
	if err != nil {
		return s.b.Wrap("failed to create queue "+name, err)
	}
	at, err := replies[1].text()
	if err != nil {
		return s.b.Wrap("failed to inspect queue "+name, err)
	}
	if at != name {
		return s.b.Errorf(protocol.CodeConflict, "has a queue %s that is bound to address %s, so messages sent to %s do not reach it; delete or rename it on the broker", name, at, name)
	}
	s.b.used.Store(name, exclusive || string(replies[2].value) == "true")
	s.b.updateSettings(name, replies[3])
	if exclusive && string(replies[2].value) != "true" {
		return s.makeExclusive(ctx, name)
	}
	return nil
}

// makeExclusive restricts a queue to one consumer at a time. It is needed for a queue created
// before it was known to be FIFO.
func (s *queueHandle) makeExclusive(ctx context.Context, name string) error {
	changed := properties{nameAttribute: name, exclusiveAttribute: true}
	replies, err := s.b.call(ctx, request{resource: onBroker, operation: "updateQueue", arguments: []any{changed}})
	if err == nil {
		err = replies[0].err
	}
	return s.b.Wrap("failed to make queue "+name+" exclusive", err)
}

// divert returns the name of the queue's divert. It has a prefix because diverts and queues share a
// namespace.
func (s *queueHandle) divert() string { return "waybill:" + s.address }

// bind subscribes the queue to a topic.
func (s *queueHandle) bind(ctx context.Context, topic string) error {
	_, address, err := s.b.topicOf(topic)
	if err != nil {
		return err
	}
	defer s.b.binding.Lock(address)() // keep concurrent binds from recreating each other's resources
	divert := properties{
		nameAttribute: s.divert(), "routing-name": s.divert(), addressAttribute: address, "forwarding-address": s.address, exclusiveAttribute: false, "routing-type": anycast,
	}
	create := request{resource: onBroker, operation: "createDivert", arguments: []any{divert}}
	replies, err := s.b.call(ctx,
		request{resource: onBroker, operation: "createAddress", arguments: []any{address, multicast}},
		create,
		request{resource: onDivert(s.divert()), attribute: addressAttribute},
		bindingsOf(address),
	)
	if err == nil && !isAlreadyExists(replies[0].err) {
		err = replies[0].err
	}
	if err == nil {
		err = errors.Join(replies[1].err, replies[2].err, replies[3].err)
	}
	if err == nil && (replies[0].err == nil || !s.isBound(replies[3])) {
		err = s.recreateDivert(ctx, create)
	}
	if err != nil {
		return s.b.Wrap("failed to bind queue "+s.address+" to topic "+topic, err)
	}
	if from, err := replies[2].text(); err != nil || from != address {
		return s.b.Errorf(protocol.CodeConflict, "has a divert %s that does not belong to topic %s; delete it on the broker", s.divert(), topic)
	}
	return nil
}

// recreateDivert destroys and recreates the divert. After an address is deleted, the broker still
// lists its diverts, but they no longer route messages.
func (s *queueHandle) recreateDivert(ctx context.Context, create request) error {
	replies, err := s.b.call(ctx, request{resource: onBroker, operation: "destroyDivert", arguments: []any{s.divert()}}, create)
	if err != nil {
		return err
	}
	return replies[1].err
}

// Unbind deletes the divert that routes the topic's messages to the queue.
func (s *queueHandle) Unbind(ctx context.Context, _ string) error {
	return s.destroy(ctx, request{resource: onBroker, operation: "destroyDivert", arguments: []any{s.divert()}})
}

// Remove deletes the queue, its dead-letter queue and its divert, and clears the driver's state for
// them.
func (s *queueHandle) Remove(ctx context.Context, _ []int64) error {
	return s.b.DeadLetters.Exclude(ctx, s.fullName, func() error { return s.remove(ctx, s.address, s.deadletter) })
}

// Trim deletes the queue and keeps its dead-letter queue.
func (s *queueHandle) Trim(ctx context.Context, _ []int64) error { return s.remove(ctx, s.address) }

// remove deletes the queue's divert and the given queues.
func (s *queueHandle) remove(ctx context.Context, queues ...string) error {
	requests := make([]request, 0, 1+len(queues))
	requests = append(requests, request{resource: onBroker, operation: "destroyDivert", arguments: []any{s.divert()}})
	for _, queue := range queues {
		s.b.used.Delete(queue)
		s.b.manual.Delete(queue)
		s.b.reportUnreadable(queue, nil)
		s.b.limits.set(queue, addressLimit{})
		s.b.SetWarnings(s.b.Log, queue)
		s.b.SetWarnings(s.b.Log, strandedSourcePrefix+queue)
		s.b.SetWarnings(s.b.Log, isolatedSourcePrefix+queue)
		s.b.uncounted.deleteQueue(queue)
		requests = append(requests, destroyQueue(queue))
	}
	return s.destroy(ctx, requests...)
}

// destroy runs deletion requests, ignoring resources that do not exist.
func (s *queueHandle) destroy(ctx context.Context, all ...request) error {
	replies, err := s.b.call(ctx, all...)
	for _, a := range replies {
		if !isNotFound(a.err) {
			err = errors.Join(err, a.err)
		}
	}
	return s.b.Wrap("failed to delete queue "+s.address, err)
}

// createTemporary returns the request that creates a temporary queue.
func createTemporary(name, routing string) request {
	return request{resource: onBroker, operation: opCreateQueue, arguments: []any{temporaryQueue(name, routing)}}
}

// destroyQueue returns the request that deletes a queue and its address, even if the queue has consumers.
func destroyQueue(name string) request {
	return request{resource: onBroker, operation: opDestroyQueue, arguments: []any{name, true, true}}
}
