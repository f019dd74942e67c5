//go:build !no_pulsar

package pulsar

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/backoff"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// Reasons for a session to end.
var (
	errLost         = errors.New("the connection to the broker was lost")
	errTopicChanged = errors.New("the queue's topic binding changed")
	errRedelivered  = errors.New("the broker redelivered an unsettled message")
	errClosed       = errors.New("the consumer was closed")
)

// maxPrefetch limits the messages buffered in the client. It is also the number that the broker sends per round trip,
// which cannot follow the window once the consumer exists.
const maxPrefetch = 256

// session is the lifetime of a queue's consumers. It ends when one of their connections is lost or
// the broker redelivers an unsettled message. All its deliveries are then lost.
type session struct {
	c         *consumer
	receives  bool                     // the queue is also bound to a topic
	consumers map[pulsar.Consumer]bool // true for the consumer of the queue's own topic
	arriving  chan pulsar.ConsumerMessage
	acking    sync.WaitGroup
	joining   sync.WaitGroup // the goroutine that subscribes to the bound topic later
	wake      chan struct{}  // signaled when the prefetch window or the free capacity changes
	settled   chan struct{}  // signaled when an acknowledgment is queued
	urgent    chan struct{}  // signaled when a caller waits for an acknowledgment
	done      chan struct{}  // closed when the session must end
	closing   chan struct{}  // closed when no more deliveries will be settled
	// unreadable describes the first message that the session has left on the broker.
	unreadable atomic.Pointer[error]

	mu               sync.Mutex
	err              error // the reason the session ended; nil if it was idle with a zero window
	closed           bool
	window           int
	last             uint64
	deliveries       map[string]*heldDelivery
	ackPending       int      // number of deliveries being acknowledged
	requeueBuffer    []string // tags of the deliveries held back until the shard can accept messages
	redeliverPending bool     // requeueBuffer should be dispatched again
	acks             []*heldDelivery
}

// heldDelivery is a delivery whose acknowledgment the broker has not confirmed.
type heldDelivery struct {
	delivery driver.Delivery
	consumer pulsar.Consumer
	id       pulsar.MessageID
	seq      uint64 // arrival order
	settled  bool
	done     func(taken bool)
}

var (
	_ driver.Session            = (*session)(nil)
	_ driverutil.SessionControl = (*session)(nil)
)

func newSession(c *consumer, receives bool) *session {
	return &session{
		c: c, receives: receives, consumers: make(map[pulsar.Consumer]bool), arriving: make(chan pulsar.ConsumerMessage, min(max(2*c.Window(), 16), maxPrefetch)),
		wake: make(chan struct{}, 1), settled: make(chan struct{}, 1), urgent: make(chan struct{}, 1), done: make(chan struct{}), closing: make(chan struct{}),
		deliveries: make(map[string]*heldDelivery),
	}
}

// open starts consuming. A FIFO queue reads its own Pulsar topic before the shared topic that it is
// bound to, because its own topic holds the older messages, left from a migration between brokers
// or an earlier unbind.
func (x *session) open(ctx context.Context, fifo bool) error {
	err := x.consume(x.c.handle.own(), fifo)
	switch {
	case err != nil || !x.receives:
	case fifo:
		x.joining.Go(func() { x.join(ctx) })
	default:
		err = x.consume(x.c.handle.from, fifo)
	}
	if err != nil {
		x.closeConsumers()
		return err
	}
	x.acking.Go(x.ackLoop)
	return nil
}

func (x *session) consume(at source, fifo bool) error {
	consumer, err := x.c.b.subscribe(x.options(at, fifo), x.keep)
	if err != nil {
		return err
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.consumers[consumer] = at == x.c.handle.own()
	return nil
}

// joinPollInterval is how often join checks whether the queue's own topic is drained.
const joinPollInterval = 50 * time.Millisecond

// join starts consuming the bound topic once the session holds the whole backlog of the queue's own
// topic. Unreadable messages occupy an unknown part of that backlog, so with them it waits until the broker has sent
// everything and nothing more arrives.
func (x *session) join(ctx context.Context) {
	for seq, quietSince := x.lastSeq(), time.Now(); ; {
		stats, err := x.c.b.admin.count(ctx, x.c.handle.topic, subscription)
		if last := x.lastSeq(); err != nil || last != seq || !x.hasOnlyUnreadable(ctx, stats) {
			seq, quietSince = last, time.Now()
		}
		if err == nil && stats.Backlog <= x.ownTopicCount() || time.Since(quietSince) > deliveryWait {
			err = x.consume(x.c.handle.from, true)
			if err != nil {
				x.finish(err)
			}
			return
		}
		select {
		case <-time.After(joinPollInterval):
		case <-x.done:
			return
		case <-ctx.Done():
			return
		}
	}
}

// hasOnlyUnreadable reports whether the session has met an unreadable message and waits for more messages, although the
// broker has sent it the whole backlog of the queue's own topic.
func (x *session) hasOnlyUnreadable(ctx context.Context, stats subscriptionStats) bool {
	if x.unreadable.Load() == nil || x.capacity() <= 0 || stats.Unacked < stats.Backlog {
		return false
	}
	n, err := x.c.b.admin.consumers(ctx, x.c.handle.topic, subscription)
	return err == nil && n == 1
}

// ownTopicCount returns the number of held deliveries from the queue's own topic.
func (x *session) ownTopicCount() (n int64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, h := range x.deliveries {
		if x.consumers[h.consumer] {
			n++
		}
	}
	return n
}

// options returns the options of a queue's consumer. It starts at the earliest message, since the
// subscription's position was set when it was created. The client calls BackOffPolicyFunc when the
// connection is lost, which ends the session. It must not reconnect, or it would acknowledge old
// deliveries on the new connection.
func (x *session) options(at source, fifo bool) pulsar.ConsumerOptions {
	o := pulsar.ConsumerOptions{
		Topic: at.topic, SubscriptionName: at.subscription, Type: pulsar.Shared, SubscriptionInitialPosition: pulsar.SubscriptionPositionEarliest,
		MessageChannel: x.arriving, ReceiverQueueSize: maxPrefetch,
		AckWithResponse: true, EnableBatchIndexAcknowledgment: true, MaxReconnectToBroker: new(uint(0)), Decryption: passEncrypted(),
		AckGroupingOptions: &pulsar.AckGroupingOptions{MaxSize: 1}, // ackLoop batches; the default runs a timer per consumer
		BackOffPolicyFunc: func() backoff.Policy {
			x.finish(errLost)
			return newReconnectBackoff()
		},
	}
	if fifo {
		o.Type = pulsar.KeyShared
	}
	return o
}

// run blocks until the session ends. It returns nil if the session ended because the prefetch
// window was zero and no message was in flight.
func (x *session) run(ctx context.Context) error {
	for {
		var arriving chan pulsar.ConsumerMessage
		if x.capacity() > 0 {
			arriving = x.arriving
		}
		select {
		case m := <-arriving:
			if all := x.receiveBatch(m); len(all) > 0 {
				x.c.sink.Arrived(x, all)
			}
		case <-x.wake:
			x.redeliverBuffered(ctx)
		case <-x.done:
			return x.closeError()
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (x *session) closeError() error {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.err
}

// capacity returns the number of additional messages that the session can accept.
func (x *session) capacity() int {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.closed {
		return 0
	}
	return x.window - (len(x.deliveries) - x.ackPending)
}

// receiveBatch tracks m and any other messages that have arrived, up to the session's capacity.
func (x *session) receiveBatch(m pulsar.ConsumerMessage) (all []driver.Delivery) {
	for n := x.capacity(); ; n-- {
		switch d, err := decode(m.Message); {
		case err != nil:
			x.keep(err)
		case x.track(m, d):
			all = append(all, d)
		default:
			x.finish(errRedelivered)
			return all
		}
		if n <= 1 {
			return all
		}
		select {
		case m = <-x.arriving:
		default:
			return all
		}
	}
}

// track records a delivery. It returns false if the message is already held.
func (x *session) track(m pulsar.ConsumerMessage, d driver.Delivery) bool {
	h := &heldDelivery{delivery: d, consumer: m.Consumer, id: m.ID()}
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.deliveries[h.delivery.Tag] != nil {
		return false
	}
	x.last++
	h.seq = x.last
	x.deliveries[h.delivery.Tag] = h
	return true
}

// SetTopic ends the session if the queue has gained or lost its topic binding, so that the next
// session subscribes to the right topics.
func (x *session) SetTopic(topic string) {
	if x.receives != x.c.receives(topic) {
		x.finish(errTopicChanged)
	}
}

// SetPrefetch sets the maximum number of unsettled deliveries. With a window of zero, the session
// ends once no message is in flight.
func (x *session) SetPrefetch(window int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.window = window
	x.redeliverPending = x.redeliverPending || len(x.requeueBuffer) > 0
	x.adjust()
}

// adjust ends the session if it is idle, and otherwise wakes it. x.mu must be held.
func (x *session) adjust() {
	if x.window == 0 && len(x.deliveries)-x.ackPending == len(x.requeueBuffer) {
		x.finishLocked(nil)
		return
	}
	driverutil.Signal(x.wake)
}

// requeueDelay is the pause before a requeued message is dispatched again.
const requeueDelay = 20 * time.Millisecond

// redeliverBuffered passes the requeued messages to the shard again if the prefetch window is
// nonzero.
func (x *session) redeliverBuffered(ctx context.Context) {
	x.mu.Lock()
	again := x.redeliverPending && x.window > 0 && !x.closed
	x.mu.Unlock()
	if !again || !driverutil.Sleep(ctx, requeueDelay) {
		return
	}
	x.mu.Lock()
	var all []driver.Delivery
	if x.window > 0 && !x.closed {
		for _, tag := range x.requeueBuffer {
			all = append(all, x.deliveries[tag].delivery)
		}
		x.requeueBuffer, x.redeliverPending = nil, false
	}
	x.mu.Unlock()
	if len(all) > 0 {
		x.c.sink.Arrived(x, all)
	}
}

// finish ends the session with the given reason, unless it has already ended.
func (x *session) finish(reason error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.finishLocked(reason)
}

func (x *session) finishLocked(reason error) {
	if x.closed {
		return
	}
	x.closed, x.err = true, reason
	close(x.done)
}

// close flushes the pending acknowledgments and closes the consumers, which requeues the unsettled
// messages.
func (x *session) close() {
	x.finish(errClosed)
	close(x.closing)
	x.acking.Wait()
	x.joining.Wait()
	x.closeConsumers()
}

func (x *session) closeConsumers() {
	for consumer := range x.consumers {
		x.c.b.closeConsumer(consumer)
	}
}

// Closed reports whether the session has ended, after which deliveries cannot be settled.
func (x *session) Closed() bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.closed
}

// Settle queues the acknowledgment of a delivery. If done is not nil, it is called once and reports
// whether the broker accepted the acknowledgment.
func (x *session) Settle(tag string, done func(taken bool)) {
	x.mu.Lock()
	h := x.deliveries[tag]
	taken := h != nil && !x.closed && !h.settled
	if taken {
		h.settled, h.done = true, done
		x.ackPending++
		x.acks = append(x.acks, h)
		x.adjust()
	}
	x.mu.Unlock()
	switch {
	case taken:
		driverutil.Signal(x.settled)
		if done != nil {
			driverutil.Signal(x.urgent)
		}
	case done != nil:
		done(false)
	}
}

// ackLoop sends the queued acknowledgments in batches.
func (x *session) ackLoop() {
	for last := false; ; {
		x.mu.Lock()
		acks := x.acks
		x.acks = nil
		x.mu.Unlock()
		if len(acks) > 0 {
			x.sendAcks(acks)
			x.waitForMoreAcks()
			continue
		}
		if last {
			return
		}
		select {
		case <-x.settled:
		case <-x.closing:
			last = true // flush once more
		}
	}
}

// ackBatchDelay is how long to collect acknowledgments that no caller is waiting for. Batching them
// reduces the broker's load, because a command costs much more than an additional message ID in it.
const ackBatchDelay = 10 * time.Millisecond

// waitForMoreAcks pauses for ackBatchDelay, unless a caller is waiting for an acknowledgment or the
// session is closing.
func (x *session) waitForMoreAcks() {
	select {
	case <-x.urgent:
	case <-x.closing:
	case <-time.After(ackBatchDelay):
	}
}

// sendAcks acknowledges deliveries on the broker and calls their done functions.
func (x *session) sendAcks(acks []*heldDelivery) {
	byConsumer := make(map[pulsar.Consumer][]pulsar.MessageID, 2)
	for _, h := range acks {
		byConsumer[h.consumer] = append(byConsumer[h.consumer], h.id)
	}
	failed := make(map[pulsar.Consumer]bool)
	for consumer, all := range byConsumer {
		if err := consumer.AckIDList(all); err != nil {
			failed[consumer] = true
		}
	}
	x.mu.Lock()
	for _, h := range acks {
		delete(x.deliveries, h.delivery.Tag)
	}
	x.ackPending -= len(acks)
	x.mu.Unlock()
	for _, h := range acks {
		if h.done != nil {
			h.done(!failed[h.consumer])
		}
	}
}

// Requeue makes a delivery available again. Pulsar cannot return a single message to its position,
// so the message is buffered until the shard can accept it or the session ends.
func (x *session) Requeue(tag string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if h := x.deliveries[tag]; h == nil || h.settled || x.closed {
		return
	}
	x.requeueBuffer = append(x.requeueBuffer, tag)
	x.redeliverPending = true
	x.adjust()
}

// consumerCount returns the number of Pulsar consumers in the session.
func (x *session) consumerCount() int64 {
	x.mu.Lock()
	defer x.mu.Unlock()
	return int64(len(x.consumers))
}

// lastSeq returns the sequence number of the latest delivery.
func (x *session) lastSeq() uint64 {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.last
}

// inFlightUpTo returns the number of deliveries up to seq that the shard still holds. It excludes
// those being acknowledged, which the broker may no longer count. Like the broker, it counts a batch as one.
func (x *session) inFlightUpTo(seq uint64) int64 {
	x.mu.Lock()
	defer x.mu.Unlock()
	n := int64(-len(x.requeueBuffer))
	for _, h := range x.deliveries {
		if h.seq <= seq && !h.settled && !h.delivery.Batched {
			n++
		}
	}
	return max(0, n)
}
