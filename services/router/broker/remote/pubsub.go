package remote

import (
	"errors"
	"iter"
	"sync/atomic"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

const (
	// maxLive limits a subscriber's unhandled messages, and maxArriving the bytes waiting for a
	// shard. Messages beyond either limit are dropped.
	maxLive     = 10_000
	maxArriving = 64 << 20
)

// pubSubStore implements broker.RemoteStore for a broker that has only topics. It keeps received
// messages in memory until they are handled. Messages that arrive without a consumer, or faster than
// they are consumed, are dropped and counted.
type pubSubStore struct {
	entryTable
	receipts

	queues map[string]*queueState            // by queue
	topics map[string]map[string]*queueState // by topic and queue

	arriving atomic.Int64 // size in bytes of the received messages that are waiting for the shard's goroutine
}

func newPubSubStore(env *shardEnv) *pubSubStore {
	return &pubSubStore{entryTable: newEntryTable(env), queues: make(map[string]*queueState), topics: make(map[string]map[string]*queueState)}
}

// Close unsubscribes and drops the unhandled messages.
func (s *pubSubStore) Close() {
	s.cancel()
	for topic := range s.topics {
		s.conn.Unsubscribe(topic)
	}
}

// Publish publishes to the topic, whether or not it has subscribers.
func (s *pubSubStore) Publish(p broker.Publish) error {
	if err := s.conn.Unavailable(); err != nil {
		return err
	}
	if s.conn.Backlog() > maxBacklog {
		return errOverload
	}
	if err := s.dedups.CheckRoom(&p); err != nil {
		return err
	}
	w := &driver.Outgoing{Kind: driver.KindPublish, Topic: p.Topic, Message: p.Message, Meta: &message.Meta{Attempt: 1, Spans: p.Spans}}
	w.Done = func(err error) { s.post(func() { s.onPublishResult(&p, err) }) }
	if err := s.conn.Encode(w); err != nil {
		return err
	}
	if s.dedups.Deduplicate(&p, s.shard) {
		return nil
	}
	s.conn.Write(w)
	return nil
}

func (s *pubSubStore) onPublishResult(p *broker.Publish, err error) {
	switch {
	case err == nil:
		s.reportStored(p, s.shard)
	case protocol.CodeOf(err) == protocol.CodeForbidden, driver.IsPermanent(err):
		s.reportRejected(p, s.shard, err)
	case !errors.Is(err, driver.ErrUnconfirmed):
		s.reportRejected(p, s.shard, s.owner.identity.Errorf(protocol.CodeUnavailable, "did not publish the message to topic %s: %v", p.Topic, err))
	default:
		s.reportRejected(p, s.shard, s.owner.identity.Errorf(protocol.CodeTimeout, "may or may not have published the message (%v); publish it again if a duplicate is acceptable", err))
	}
}

// receive accepts a message from a topic. It runs on one of the driver's goroutines.
func (s *pubSubStore) receive(topic string, d *driver.Delivery) {
	size := int64(d.Message.Size()) + messageOverhead
	if s.arriving.Add(size) > maxArriving {
		s.arriving.Add(-size)
		s.post(func() {
			for _, p := range s.topics[topic] {
				s.dropArrival(p)
			}
		})
		return
	}
	m, meta := d.Message, d.Meta
	s.post(func() {
		s.arriving.Add(-size)
		for _, p := range s.topics[topic] {
			s.arrive(p, m, meta)
		}
	})
}

func (s *pubSubStore) arrive(p *queueState, m *message.Message, meta message.Meta) {
	if p.demand.Window == 0 || p.live >= maxLive {
		s.dropArrival(p)
		return
	}
	s.ledger.Count(p.queue, ledger.Published, 1)
	meta.Queue = p.queue
	v := &liveMessage{message: m, meta: meta, queue: p}
	v.entry = broker.Entry{Key: s.shard.NextKey(), ID: m.ID, Queue: &p.ledgerQueue, Size: uint32(len(m.Body)), Priority: m.Priority, Group: message.GroupHash(m.Group)}
	v.syncEntry()
	s.link(v)
	s.shard.Received(&v.entry, m)
}

// dropArrival counts an arriving message as published and dropped.
func (s *pubSubStore) dropArrival(p *queueState) {
	s.ledger.Count(p.queue, ledger.Published, 1)
	s.countDrop(p)
}

func (s *pubSubStore) countDrop(p *queueState) {
	s.ledger.Count(p.queue, ledger.Discarded, 1)
	s.ledger.Count(p.queue, ledger.Dropped, 1)
	s.owner.drops.record(p.queue)
}

// useQueue returns the state of a queue, creating it on first use.
func (s *pubSubStore) useQueue(queue string) *queueState {
	p := s.queues[queue]
	if p == nil {
		p = &queueState{queue: queue, ledgerQueue: ledger.Queue{Name: queue}}
		s.queues[queue] = p
	}
	return p
}

// Demand records whether a subscriber's queue has a consumer.
func (s *pubSubStore) Demand(queue string, d broker.Demand) {
	if d.Window > 0 && scope.SubscribedTopic(queue) != "" {
		s.useQueue(queue).demand = d
	} else if p := s.queues[queue]; p != nil {
		p.demand = broker.Demand{}
		s.deleteIfUnused(p)
	}
}

// Pause stops accepting messages for the queue.
func (s *pubSubStore) Pause(queue string, done func(quiet bool)) {
	s.Demand(queue, broker.Demand{})
	s.post(func() { done(true) })
}

// Bind subscribes the queue to the topic.
func (s *pubSubStore) Bind(queue, topic string, done func()) {
	p := s.useQueue(queue)
	p.topic = topic
	if s.topics[topic] == nil {
		s.topics[topic] = make(map[string]*queueState)
	}
	s.topics[topic][queue] = p
	s.conn.Subscribe(topic, func(d driver.Delivery) { s.receive(topic, &d) }, func() { s.post(done) })
}

// Unbind unsubscribes the queue from the topic.
func (s *pubSubStore) Unbind(queue, topic string) {
	p := s.topics[topic][queue]
	if p == nil {
		return
	}
	p.topic = ""
	delete(s.topics[topic], queue)
	if len(s.topics[topic]) == 0 {
		delete(s.topics, topic)
		s.conn.Unsubscribe(topic)
	}
	s.deleteIfUnused(p)
}

// deleteIfUnused deletes the state of a queue that has no topic, consumer or messages.
func (s *pubSubStore) deleteIfUnused(p *queueState) {
	if p.topic == "" && p.demand.Window == 0 && p.live == 0 {
		delete(s.queues, p.queue)
	}
}

// DeleteQueue deletes a queue and its unhandled messages.
func (s *pubSubStore) DeleteQueue(queue string) {
	p := s.queues[queue]
	if p == nil {
		return
	}
	for _, e := range s.EntriesOf(queue) {
		s.remove(s.byKey[e.Key])
	}
	p.demand = broker.Demand{}
	s.Unbind(queue, p.topic)
	delete(s.queues, queue)
}

// Queues iterates over the shard's queues.
func (s *pubSubStore) Queues() iter.Seq2[string, []int64] {
	return func(yield func(string, []int64) bool) {
		for queue := range s.queues {
			if !yield(queue, nil) {
				return
			}
		}
	}
}

// HasQueue reports whether the shard has the queue.
func (s *pubSubStore) HasQueue(queue string) bool { return s.queues[queue] != nil }

// Activity returns the zero value: the broker stores no messages to reconcile.
func (s *pubSubStore) Activity(string) broker.Activity { return broker.Activity{} }

// ClearTransit does nothing: the broker has no delayed messages.
func (s *pubSubStore) ClearTransit(string) {}

// SetSpillError does nothing: the broker has no prefetch window.
func (s *pubSubStore) SetSpillError(string, error) {}

// InTransit returns 0, because the broker has no delayed messages.
func (s *pubSubStore) InTransit(string) int { return 0 }

// LiveCount returns the number of the queue's unhandled messages.
func (s *pubSubStore) LiveCount(queue string) int {
	if p := s.queues[queue]; p != nil {
		return p.live
	}
	return 0
}

// remove deletes a live message. It returns false if the message was already removed.
func (s *pubSubStore) remove(v *liveMessage) bool {
	if v == nil || s.byKey[v.entry.Key] != v {
		return false
	}
	s.unlink(v)
	s.deleteIfUnused(v.queue)
	return true
}

// Settle removes a message and increments counter.
func (s *pubSubStore) Settle(e *broker.Entry, counter broker.Counter) {
	if v := s.byKey[e.Key]; s.remove(v) {
		s.ledger.Count(v.queue.queue, counter, 1)
	}
}

// SettleSync is like Settle but also calls Shard.Settled.
func (s *pubSubStore) SettleSync(e *broker.Entry, counter broker.Counter) {
	s.Settle(e, counter)
	s.post(func() { s.shard.Settled(e) })
}

// Return keeps the entry in memory with the new delivery state.
func (s *pubSubStore) Return(e *broker.Entry, meta message.Meta) bool {
	v := s.byKey[e.Key]
	if v == nil {
		return false
	}
	v.meta = meta
	s.post(func() {
		if s.byKey[e.Key] == v {
			v.syncEntry()
			s.shard.Returned(e)
		}
	})
	return true
}

// Retry returns false, because the broker does not support retries.
func (s *pubSubStore) Retry(*broker.Entry, message.Meta) bool { return false }

// DeadLetter returns false, because the broker has no dead-letter queues.
func (s *pubSubStore) DeadLetter(*broker.Entry, message.Meta) bool { return false }

// Transfer moves a message to another store by calling persist, and removes it from memory once
// persist reports that it is durable there. It returns false if persist does, or if the entry is
// gone.
func (s *pubSubStore) Transfer(e *broker.Entry, persist func(persisted func()) bool) bool {
	v := s.byKey[e.Key]
	return v != nil && persist(func() {
		if s.remove(v) {
			e.Decided = true
			s.shard.HandoverStarted(e)
			s.shard.HandoverDone(e)
		}
	})
}

// Requeue drops the entry, because there is no queue to return it to.
func (s *pubSubStore) Requeue(e *broker.Entry) {
	if v := s.byKey[e.Key]; s.remove(v) {
		s.countDrop(v.queue)
	}
}

// MaxPriority returns 0, because there is no queue to declare with priorities.
func (s *pubSubStore) MaxPriority(string) (uint8, bool) { return 0, false }

// Delays returns nil, because the broker delays no messages.
func (s *pubSubStore) Delays(string) []int64 { return nil }

// MarkStarted does nothing, because no message is redelivered.
func (s *pubSubStore) MarkStarted(*broker.Entry) {}
