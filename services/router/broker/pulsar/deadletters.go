//go:build !no_pulsar

package pulsar

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/backoff"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// Depth returns the message counts of a queue. From the broker's backlog it subtracts only the
// messages that were in flight for the whole request. Messages that arrive or leave meanwhile count
// as ready, so the result never misses a message.
func (b *Broker) Depth(ctx context.Context, queue string, _ []int64) (driver.Depth, error) {
	s, err := b.queueHandle(queue)
	if err != nil {
		return driver.Depth{}, err
	}
	x, seq := b.sessions.Get(s.topic), uint64(0)
	if x != nil {
		seq = x.lastSeq()
	}
	own, err := b.admin.count(ctx, s.topic, subscription)
	var received, dead subscriptionStats
	if err == nil && s.from.isSet() {
		received, err = b.admin.count(ctx, s.from.topic, s.from.subscription)
	}
	if err == nil {
		dead, err = b.admin.count(ctx, s.dead, subscription)
	}
	if err != nil {
		return driver.Depth{}, b.Wrap("failed to inspect topic "+s.topic, err)
	}
	if own.Backlog+received.Backlog == 0 {
		b.clearUnreadable(s.topic)
	}
	held := int64(0)
	if x != nil {
		held = x.inFlightUpTo(seq)
	}
	stats := max(0, own.Backlog+received.Backlog-held)
	waiting := min(max(own.Delayed, b.delayed.count(s.topic)), own.Backlog, stats)
	return driver.Depth{Ready: stats - waiting, Delayed: waiting, Dead: dead.Backlog}, nil
}

// OtherConsumers returns the number of consumers of the queue that do not belong to this driver. A
// consumer with a dead connection keeps the messages of its keys until the broker detects the
// failure, while other consumers receive the remaining keys.
func (b *Broker) OtherConsumers(ctx context.Context, queue string) (int64, error) {
	s, err := b.queueHandle(queue)
	if err != nil {
		return 0, err
	}
	x := b.sessions.Get(s.topic)
	if x == nil {
		return 0, errLost
	}
	n, err := b.admin.consumers(ctx, s.topic, subscription)
	if err == nil && s.from.isSet() {
		var more int64
		more, err = b.admin.consumers(ctx, s.from.topic, s.from.subscription)
		n += more
	}
	return max(0, n-x.consumerCount()), b.Wrap("failed to inspect topic "+s.topic, err)
}

// backlogReader reads the backlog of a subscription with an exclusive consumer.
type backlogReader struct {
	b         *Broker
	s         *queueHandle // the destination of writes
	from      source
	consumer  pulsar.Consumer             // nil until the first read
	lost      atomic.Bool                 // the connection was lost
	remaining int64                       // messages not yet read
	held      int64                       // messages read but not settled
	ids       map[string]pulsar.MessageID // IDs of the unsettled messages, by tag
	last      protocol.MessageID          // the read ends with this message
	isMove    bool                        // publishes to the topic wait for the reader
	// unreadable describes the first message that the reader has left on the broker.
	unreadable atomic.Pointer[error]
}

// openDeadLetters returns a reader of a queue's dead letters. If id is not zero, the reader ends
// with the first dead letter of that message.
func (b *Broker) openDeadLetters(queue string, id protocol.MessageID) (driverutil.DeadLetterReader, error) {
	s, err := b.queueHandle(queue)
	if err != nil {
		return nil, err
	}
	return &backlogReader{b: b, s: s, from: source{s.dead, subscription}, ids: make(map[string]pulsar.MessageID), last: id}, nil
}

// Name returns the name of the topic.
func (r *backlogReader) Name() string { return r.from.topic }

// Unread returns the part of the backlog that the reader has not read.
func (r *backlogReader) Unread(ctx context.Context) (int64, error) {
	stats, err := r.b.admin.count(ctx, r.from.topic, r.from.subscription)
	if err == nil && (r.lost.Load() || stats.Backlog < r.held) {
		err = errLost
	}
	if err != nil {
		return 0, r.b.Wrap("failed to count dead letters in "+r.from.topic, err)
	}
	r.remaining = stats.Backlog - r.held
	return r.remaining, nil
}

// Close closes the consumer, which requeues its unsettled messages.
func (r *backlogReader) Close(context.Context) error {
	if r.consumer != nil {
		r.b.closeConsumer(r.consumer)
	}
	return nil
}

// subscribe creates the consumer. It does not reconnect, because its unsettled messages would be
// redelivered and counted twice.
func (r *backlogReader) subscribe() error {
	consumer, err := r.b.subscribe(pulsar.ConsumerOptions{
		Topic: r.from.topic, SubscriptionName: r.from.subscription, Type: pulsar.Exclusive, SubscriptionInitialPosition: pulsar.SubscriptionPositionEarliest,
		ReceiverQueueSize: 100, AckWithResponse: true, EnableBatchIndexAcknowledgment: true, MaxReconnectToBroker: new(uint(0)), Decryption: passEncrypted(),
		BackOffPolicyFunc: func() backoff.Policy {
			r.lost.Store(true)
			return newReconnectBackoff()
		},
	}, r.keep)
	if err == nil {
		r.consumer = consumer
	}
	return err
}

// keep records a message that the reader leaves on the broker.
func (r *backlogReader) keep(err error) { r.unreadable.CompareAndSwap(nil, &err) }

// deliveryWait is how long to wait for a message before checking the backlog.
const deliveryWait = time.Second

// moveWait and moveTimeout replace deliveryWait and confirmTimeout in a move, which is retried if it fails.
const moveWait, moveTimeout = 200 * time.Millisecond, 3 * time.Second

// receive returns the next message, or nil at the end.
func (r *backlogReader) receive(ctx context.Context) (pulsar.Message, error) {
	if r.remaining == 0 {
		return nil, nil //nolint:nilnil // nil marks the end
	}
	if r.consumer == nil {
		if err := r.subscribe(); err != nil {
			return nil, r.b.Wrap("failed to read messages in "+r.from.topic, err)
		}
	}
	wait, timeout := deliveryWait, confirmTimeout
	if r.isMove {
		wait, timeout = moveWait, moveTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	m, received, err := driverutil.ReceiveExpected(ctx, r.consumer.Chan(), wait, r.confirmDrained)
	if !received {
		r.remaining = 0
		return nil, r.b.Wrap("failed to read messages in "+r.from.topic, err)
	}
	r.remaining--
	r.held++
	return m.Message, nil
}

// confirmDrained reports whether the reader holds the subscription's entire backlog. That is unknown after an
// unreadable message, which can occupy several entries.
func (r *backlogReader) confirmDrained(ctx context.Context) (bool, error) {
	if err := r.unreadable.Load(); err != nil {
		return false, *err
	}
	stats, err := r.b.admin.count(ctx, r.from.topic, r.from.subscription)
	switch {
	case err != nil || stats.Backlog <= r.held:
		return true, err
	case r.lost.Load():
		return false, errLost
	}
	return false, nil
}

func (r *backlogReader) acknowledge(ids []pulsar.MessageID) error {
	r.held -= int64(len(ids))
	return r.consumer.AckIDList(ids)
}

// Next returns the next dead letter, or nil at the end.
func (r *backlogReader) Next(ctx context.Context) (*driver.Delivery, error) {
	m, err := r.receive(ctx)
	if m == nil {
		return nil, err
	}
	d, err := decode(m)
	if err != nil {
		return nil, r.b.Wrap("failed to read a dead letter", err)
	}
	r.ids[d.Tag] = m.ID()
	if d.Message.ID == r.last {
		r.remaining = 0
	}
	return &d, nil
}

// Write writes messages to the queue's own topic, which it creates if necessary, and waits for the
// broker to confirm them.
func (r *backlogReader) Write(ctx context.Context, all []*driver.Outgoing) error {
	if err := r.s.Declare(ctx, driver.QueueSpec{}, ""); err != nil {
		return err
	}
	messages := make([]*pulsar.ProducerMessage, len(all))
	for i, w := range all {
		w.Target = r.s
		var err error
		if messages[i], err = encode(w); err != nil {
			return err
		}
	}
	return r.b.Wrap("failed to redrive dead letters of "+r.s.topic+" (they remain in the dead-letter queue)", r.b.writeAll(ctx, r.s.topic, messages))
}

// Settle acknowledges dead letters, which removes them from the dead-letter topic.
func (r *backlogReader) Settle(_ context.Context, all []*driver.Delivery) error {
	ids := make([]pulsar.MessageID, len(all))
	for i, d := range all {
		ids[i] = r.ids[d.Tag]
		delete(r.ids, d.Tag)
	}
	return r.b.Wrap("failed to acknowledge dead letters in "+r.s.dead, r.acknowledge(ids))
}

// writeAll writes messages and waits until the broker has confirmed all of them.
func (b *Broker) writeAll(ctx context.Context, topic string, all []*pulsar.ProducerMessage) error {
	results := make(chan error, len(all))
	for _, m := range all {
		b.write(topic, &outgoing{ctx: ctx, message: m, done: func(err error) { results <- err }})
	}
	return driverutil.AwaitConfirms(ctx, len(all), results)
}

// move transfers a subscription's backlog up to the position last unchanged to another topic. It leaves unreadable
// messages in place, and then returns an error after it has moved the others and skipped the later ones.
func (b *Broker) move(ctx context.Context, from source, to string, last position) error {
	for {
		stats, err := b.admin.count(ctx, from.topic, from.subscription)
		if err != nil || stats.Backlog == 0 {
			return err
		}
		m := &backlogMove{b: b, from: from, remaining: stats.Backlog, isMove: true, to: to, end: last}
		if err := m.run(ctx); err != nil || m.hasPassedEnd {
			return err
		}
	}
}

// backlogMove is one pass of a move.
type backlogMove struct {
	backlogReader
	to           string
	end          position
	hasPassedEnd bool
}

func (r *backlogMove) run(ctx context.Context) error {
	defer r.Close(ctx) //nolint:errcheck // always nil
	var failure error
	for failure == nil && r.remaining > 0 {
		var all []*pulsar.ProducerMessage
		var ids []pulsar.MessageID
		if all, ids, failure = r.readBatch(ctx); len(ids) == 0 {
			break
		}
		if err := r.b.writeAll(ctx, r.to, all); err != nil {
			return err
		}
		if err := r.acknowledge(ids); err != nil {
			return err
		}
	}
	if err := r.unreadable.Load(); err != nil {
		r.b.SetWarnings(r.b.Log, unreadableSource(r.from.String()), fmt.Sprintf("subscription %s cannot be deleted: %v", r.from.subscription, *err))
		return *err
	}
	return failure
}

// readBatch returns the next messages to write, and the IDs to acknowledge afterwards. Both are valid after an error.
func (r *backlogMove) readBatch(ctx context.Context) (all []*pulsar.ProducerMessage, ids []pulsar.MessageID, _ error) {
	for len(ids) < driverutil.AdminBatchSize {
		m, err := r.receive(ctx)
		if m == nil {
			return all, ids, err
		}
		r.hasPassedEnd = r.end.precedes(m.ID())
		switch err := checkReadable(m); {
		case err == nil && r.hasPassedEnd:
			ids = append(ids, m.ID())
		case err == nil:
			all, ids = append(all, copyMessage(m)), append(ids, m.ID())
		case !r.hasPassedEnd:
			r.keep(err)
		}
	}
	return all, ids, nil
}

func copyMessage(m pulsar.Message) *pulsar.ProducerMessage {
	properties := m.Properties()
	if len(properties)+len(m.Payload()) == 0 { // the client could not decode the copy; see discardLog
		properties = map[string]string{protocol.HeaderAttempt: "1"}
	}
	return &pulsar.ProducerMessage{Payload: m.Payload(), Key: m.Key(), OrderingKey: m.OrderingKey(), Properties: properties, EventTime: m.EventTime()}
}
