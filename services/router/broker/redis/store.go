//go:build !no_redis

package redis

import (
	"context"
	"iter"
	"sync/atomic"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/remote"
)

const (
	// maxBacklog is the number of unsent bytes above which publishes are rejected.
	maxBacklog = 64 << 20
	// maxLive limits a subscriber's unhandled messages, and maxArriving the bytes waiting for a
	// shard. Messages beyond either limit are dropped.
	maxLive     = 10_000
	maxArriving = 64 << 20
)

var errOverload = protocol.Errorf(protocol.CodeUnavailable, "%d MiB of publishes are waiting to be sent to Redis; retry later", maxBacklog>>20)

// store holds the unhandled messages of a shard's subscribers. Except for receive, its methods run
// on the shard's goroutine.
type store struct {
	b       *Broker
	ledger  *ledger.Ledger
	shard   broker.Shard
	ctx     context.Context //nolint:containedctx // the shard's lifetime
	cancel  context.CancelFunc
	mailbox *remote.Mailbox

	queues map[string]*queueState            // by queue
	topics map[string]map[string]*queueState // by topic and queue
	live   map[ledger.Key]*liveMessage
	dedups remote.DedupCache
	stored uint64

	arriving atomic.Int64 // bytes
}

var _ broker.RemoteStore = (*store)(nil)

// queueState is the state of one subscriber's queue.
type queueState struct {
	queue       string
	ledgerQueue ledger.Queue // the value that the queue's entries point to
	topic       string       // the topic it is bound to, if any
	consumed    bool         // it has a consumer
	live        int
}

// liveMessage is a received message that is not yet settled.
type liveMessage struct {
	entry   broker.Entry
	message *broker.Message
	meta    broker.Meta
	queue   *queueState
}

func newStore(b *Broker, l *ledger.Ledger, shard broker.Shard) *store {
	s := &store{
		b: b, ledger: l, shard: shard, queues: make(map[string]*queueState), topics: make(map[string]map[string]*queueState), live: make(map[ledger.Key]*liveMessage),
	}
	s.ctx, s.cancel = context.WithCancel(b.ctx)
	s.mailbox = remote.NewMailbox(s.ctx, shard, &b.running)
	return s
}

// Close unsubscribes and drops the unhandled messages.
func (s *store) Close() {
	s.cancel()
	for topic := range s.topics {
		s.b.hub.unsubscribe(s, topic)
	}
}

// Publish publishes to the topic's channel, whether or not it has subscribers.
func (s *store) Publish(p broker.Publish) error {
	if err := s.b.Unavailable(); err != nil {
		return err
	}
	if s.b.writer.size.Load() > maxBacklog {
		return errOverload
	}
	body, err := encode(p.Topic, p.Message, p.Spans)
	if err != nil {
		return err
	}
	if s.dedups.Deduplicate(&p, s.shard) {
		return nil
	}
	s.b.writer.write(outgoing{channel: channelOf(p.Topic), body: body, done: func(err error) {
		s.mailbox.Post(func() { s.onPublishResult(&p, err) })
	}})
	return nil
}

func (s *store) onPublishResult(p *broker.Publish, err error) {
	switch {
	case err == nil:
		s.stored++
		r := broker.Receipt{Seq: s.stored, ID: p.Message.ID}
		s.shard.Stored(p.Tag, r)
		s.dedups.Stored(p, r, s.shard)
	case isServerError(err):
		s.reject(p, protocol.Errorf(protocol.CodeUnavailable, "Redis rejected the message for topic %s: %v", p.Topic, err))
	default:
		s.reject(p, protocol.Errorf(protocol.CodeTimeout, "the connection was lost before Redis replied (%v), so the message may or may not have been published; publish it again if a duplicate is acceptable", err))
	}
}

func (s *store) reject(p *broker.Publish, err error) {
	s.shard.Rejected(p.Tag, err)
	s.dedups.Rejected(p, err, s.shard)
}

// IsDuplicate reports whether p repeats an earlier publish.
func (s *store) IsDuplicate(p broker.Publish) bool { return s.dedups.IsDuplicate(&p) }

// receive accepts a message from a topic's channel. It runs on the hub's goroutine.
func (s *store) receive(topic, payload string) {
	size := int64(len(payload))
	if s.arriving.Add(size) > maxArriving {
		s.arriving.Add(-size)
		s.mailbox.Post(func() {
			for _, p := range s.topics[topic] {
				s.dropArrival(p)
			}
		})
		return
	}
	m, meta, err := decode(payload)
	s.mailbox.Post(func() {
		s.arriving.Add(-size)
		if err != nil {
			s.b.log.Error("failed to generate a message ID", "topic", topic, "error", err)
			return
		}
		for _, p := range s.topics[topic] {
			s.arrive(p, m, meta)
		}
	})
}

func (s *store) arrive(p *queueState, m *broker.Message, meta broker.Meta) {
	if !p.consumed || p.live >= maxLive {
		s.dropArrival(p)
		return
	}
	s.ledger.Count(p.queue, ledger.Published, 1)
	meta.Queue = p.queue
	v := &liveMessage{message: m, meta: meta, queue: p}
	v.entry = broker.Entry{Key: s.shard.NextKey(), ID: m.ID, Queue: &p.ledgerQueue, Size: uint32(len(m.Body)), Priority: m.Priority, Group: message.GroupHash(m.Group)}
	v.syncEntry()
	s.live[v.entry.Key] = v
	p.live++
	s.shard.Arrived(&v.entry, m)
}

// dropArrival counts an arriving message as published and dropped.
func (s *store) dropArrival(p *queueState) {
	s.ledger.Count(p.queue, ledger.Published, 1)
	s.countDrop(p)
}

func (s *store) countDrop(p *queueState) {
	s.ledger.Count(p.queue, ledger.Discarded, 1)
	s.ledger.Count(p.queue, ledger.Dropped, 1)
	s.b.drops.record(p.queue)
}

// syncEntry copies the delivery state from meta to the entry.
func (v *liveMessage) syncEntry() {
	e, m := &v.entry, &v.meta
	e.Attempt, e.WorkerLost, e.Incomplete, e.Due, e.FirstFailure = m.Attempt, m.WorkerLost, m.Incomplete, m.Due, m.FirstFailure
}

// useQueue returns the state of a queue, creating it on first use.
func (s *store) useQueue(queue string) *queueState {
	p := s.queues[queue]
	if p == nil {
		p = &queueState{queue: queue, ledgerQueue: ledger.Queue{Name: queue}}
		s.queues[queue] = p
	}
	return p
}

// Demand records whether a subscriber's queue has a consumer.
func (s *store) Demand(queue string, d broker.Demand) {
	if d.Window > 0 && scope.SubscribedTopic(queue) != "" {
		s.useQueue(queue).consumed = true
	} else if p := s.queues[queue]; p != nil {
		p.consumed = false
		s.deleteIfUnused(p)
	}
}

// Pause stops accepting messages for the queue.
func (s *store) Pause(queue string, done func(quiet bool)) {
	s.Demand(queue, broker.Demand{})
	s.mailbox.Post(func() { done(true) })
}

// Bind subscribes the queue to the topic.
func (s *store) Bind(queue, topic string, done func()) {
	p := s.useQueue(queue)
	p.topic = topic
	if s.topics[topic] == nil {
		s.topics[topic] = make(map[string]*queueState)
	}
	s.topics[topic][queue] = p
	s.b.hub.subscribe(s, topic, func() { s.mailbox.Post(done) })
}

// Unbind unsubscribes the queue from the topic.
func (s *store) Unbind(queue, topic string) {
	p := s.topics[topic][queue]
	if p == nil {
		return
	}
	p.topic = ""
	delete(s.topics[topic], queue)
	if len(s.topics[topic]) == 0 {
		delete(s.topics, topic)
		s.b.hub.unsubscribe(s, topic)
	}
	s.deleteIfUnused(p)
}

// deleteIfUnused deletes the state of a queue that has no topic, consumer or messages.
func (s *store) deleteIfUnused(p *queueState) {
	if p.topic == "" && !p.consumed && p.live == 0 {
		delete(s.queues, p.queue)
	}
}

// DeleteQueue deletes a queue and its unhandled messages.
func (s *store) DeleteQueue(queue string) {
	p := s.queues[queue]
	if p == nil {
		return
	}
	for _, v := range s.live {
		if v.queue == p {
			s.remove(v)
		}
	}
	p.consumed = false
	s.Unbind(queue, p.topic)
	delete(s.queues, queue)
}

// Queues iterates over the shard's queues.
func (s *store) Queues() iter.Seq2[string, []int64] {
	return func(yield func(string, []int64) bool) {
		for queue := range s.queues {
			if !yield(queue, nil) {
				return
			}
		}
	}
}

// HasQueue reports whether the shard has the queue.
func (s *store) HasQueue(queue string) bool { return s.queues[queue] != nil }

// Activity returns the zero value: Redis stores no messages to reconcile.
func (s *store) Activity(string) broker.Activity { return broker.Activity{} }

// ClearTransit does nothing: Redis has no delayed messages.
func (s *store) ClearTransit(string) {}

// InTransit returns 0, because Redis has no delayed messages.
func (s *store) InTransit(string) int { return 0 }

// LiveCount returns the number of the queue's unhandled messages.
func (s *store) LiveCount(queue string) int {
	if p := s.queues[queue]; p != nil {
		return p.live
	}
	return 0
}

// Entry returns the live entry with key k, or nil.
func (s *store) Entry(k ledger.Key) *broker.Entry {
	if v := s.live[k]; v != nil {
		return &v.entry
	}
	return nil
}

// Entries iterates over the live entries.
func (s *store) Entries() iter.Seq[*broker.Entry] {
	return func(yield func(*broker.Entry) bool) {
		for _, v := range s.live {
			if !yield(&v.entry) {
				return
			}
		}
	}
}

// Message returns the entry's message, or nil if the entry is not live.
func (s *store) Message(e *broker.Entry) *broker.Message {
	if v := s.live[e.Key]; v != nil {
		return v.message
	}
	return nil
}

// Load reports each entry's message without I/O, because all messages are in memory.
func (s *store) Load(entries []*broker.Entry) {
	s.mailbox.Post(func() {
		for _, e := range entries {
			s.shard.Read(e, s.Message(e), nil)
		}
	})
}

// Meta returns the entry's delivery state.
func (s *store) Meta(e *broker.Entry) broker.Meta {
	if v := s.live[e.Key]; v != nil {
		return v.meta
	}
	return broker.Meta{Queue: e.Queue.Name, Attempt: e.Attempt}
}

// remove deletes a live message. It returns false if the message was already removed.
func (s *store) remove(v *liveMessage) bool {
	if v == nil || s.live[v.entry.Key] != v {
		return false
	}
	delete(s.live, v.entry.Key)
	v.queue.live--
	s.deleteIfUnused(v.queue)
	return true
}

// Settle removes a message and increments counter.
func (s *store) Settle(e *broker.Entry, counter broker.Counter) {
	if v := s.live[e.Key]; s.remove(v) {
		s.ledger.Count(v.queue.queue, counter, 1)
	}
}

// SettleSync is like Settle but also calls Shard.Settled.
func (s *store) SettleSync(e *broker.Entry, counter broker.Counter) {
	s.Settle(e, counter)
	s.mailbox.Post(func() { s.shard.Settled(e) })
}

// Return keeps the entry in memory with the new delivery state.
func (s *store) Return(e *broker.Entry, meta broker.Meta) bool {
	v := s.live[e.Key]
	if v == nil {
		return false
	}
	v.meta = meta
	s.mailbox.Post(func() {
		if s.live[e.Key] == v {
			v.syncEntry()
			s.shard.Returned(e)
		}
	})
	return true
}

// Retry returns false, because Redis does not support retries.
func (s *store) Retry(*broker.Entry, broker.Meta) bool { return false }

// DeadLetter returns false, because Redis has no dead-letter queues.
func (s *store) DeadLetter(*broker.Entry, broker.Meta) bool { return false }

// Transfer implements broker.RemoteStore.
func (s *store) Transfer(e *broker.Entry, persist func(persisted func()) bool) bool {
	v := s.live[e.Key]
	return v != nil && persist(func() {
		if s.remove(v) {
			e.Decided = true
			s.shard.HandoverStarted(e)
			s.shard.HandoverDone(e)
		}
	})
}

// Segment returns 0, because Redis does not store migration segments.
func (s *store) Segment(*broker.Entry) ledger.Key { return 0 }

// Requeue drops the entry, because there is no queue to return it to.
func (s *store) Requeue(e *broker.Entry) {
	if v := s.live[e.Key]; s.remove(v) {
		s.countDrop(v.queue)
	}
}

// MaxPriority returns 0, because there is no queue to declare with priorities.
func (s *store) MaxPriority(string) uint8 { return 0 }

// MarkReleased does nothing, because no message is ever delayed.
func (s *store) MarkReleased(_ []driver.StoredMessage, _ string, done func(error)) { done(nil) }
