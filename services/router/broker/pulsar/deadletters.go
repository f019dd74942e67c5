//go:build !no_pulsar

package pulsar

import (
	"context"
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

// BrowseDeadLetters returns the oldest dead letters. It consumes them without acknowledging and
// requeues them in order.
func (b *Broker) BrowseDeadLetters(ctx context.Context, queue string, limit int, id protocol.MessageID) (messages []driver.StoredMessage, err error) {
	err = b.readDeadLetters(ctx, queue, func(r *backlogReader) (err error) {
		messages, err = driverutil.Browse(ctx, r, queue, r.s.dead, limit, id)
		return err
	})
	return messages, err
}

// ApplyDeadLetterOp redrives or discards dead letters.
func (b *Broker) ApplyDeadLetterOp(ctx context.Context, queue string, a driver.AdminOp) (total int64, err error) {
	err = b.readDeadLetters(ctx, queue, func(r *backlogReader) (err error) {
		total, err = driverutil.ApplyOp(ctx, r, a)
		return err
	})
	return total, err
}

// backlogReader reads the messages that a subscription had when the reader was created, using an
// exclusive consumer.
type backlogReader struct {
	b         *Broker
	s         *queueHandle // the redrive destination
	from      source
	consumer  pulsar.Consumer
	lost      atomic.Bool                 // the connection was lost
	remaining int64                       // messages not yet read
	held      int64                       // messages read but not settled
	ids       map[string]pulsar.MessageID // IDs of the unsettled messages, by tag
}

// readDeadLetters calls f with a reader and requeues the dead letters that f does not settle.
func (b *Broker) readDeadLetters(ctx context.Context, queue string, f func(r *backlogReader) error) error {
	s, err := b.queueHandle(queue)
	if err != nil {
		return err
	}
	defer b.browsing.Lock(s.dead)()
	stats, err := b.admin.count(ctx, s.dead, subscription)
	if err != nil {
		return b.Wrap("failed to count dead letters in "+s.dead, err)
	}
	if stats.Backlog == 0 {
		return nil
	}
	r, err := b.newReader(source{s.dead, subscription}, stats.Backlog)
	if err != nil {
		return b.Wrap("failed to read dead letters in "+s.dead, err)
	}
	defer r.consumer.Close()
	r.s = s
	return f(r)
}

// newReader starts reading n messages. The reader does not reconnect, because its unsettled
// messages would be redelivered and counted twice.
func (b *Broker) newReader(from source, n int64) (_ *backlogReader, err error) {
	r := &backlogReader{b: b, from: from, remaining: n, ids: make(map[string]pulsar.MessageID)}
	r.consumer, err = b.client.Subscribe(pulsar.ConsumerOptions{
		Topic: from.topic, SubscriptionName: from.subscription, Type: pulsar.Exclusive, SubscriptionInitialPosition: pulsar.SubscriptionPositionEarliest,
		ReceiverQueueSize: 100, AckWithResponse: true, EnableBatchIndexAcknowledgment: true, MaxReconnectToBroker: new(uint(0)),
		BackOffPolicyFunc: func() backoff.Policy {
			r.lost.Store(true)
			return newReconnectBackoff()
		},
	})
	return r, err
}

// deliveryWait is how long to wait for a message before checking the backlog.
const deliveryWait = time.Second

// receive returns the next message, or nil at the end.
func (r *backlogReader) receive(ctx context.Context) (pulsar.Message, error) {
	if r.remaining == 0 {
		return nil, nil //nolint:nilnil // nil marks the end
	}
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	m, received, err := driverutil.ReceiveExpected(ctx, r.consumer.Chan(), deliveryWait, r.confirmDrained)
	if !received {
		return nil, r.b.Wrap("failed to read messages in "+r.from.topic, err)
	}
	r.remaining--
	r.held++
	return m.Message, nil
}

// confirmDrained reports whether the reader holds the subscription's entire backlog.
func (r *backlogReader) confirmDrained(ctx context.Context) (bool, error) {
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
	d := decode(m)
	r.ids[d.Tag] = m.ID()
	return &d, nil
}

// Redrive writes messages to the queue's own topic, which it creates if necessary, and waits for
// the broker to confirm them.
func (r *backlogReader) Redrive(ctx context.Context, all []*driver.Outgoing) error {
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
func (r *backlogReader) Settle(all []*driver.Delivery) error {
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

// move transfers a subscription's backlog unchanged to another topic.
func (b *Broker) move(ctx context.Context, from source, to string) error {
	for {
		stats, err := b.admin.count(ctx, from.topic, from.subscription)
		if err != nil || stats.Backlog == 0 {
			return err
		}
		if err := b.moveBatch(ctx, from, to, stats.Backlog); err != nil {
			return err
		}
	}
}

func (b *Broker) moveBatch(ctx context.Context, from source, to string, n int64) error {
	r, err := b.newReader(from, n)
	if err != nil {
		return err
	}
	defer r.consumer.Close()
	for {
		var all []*pulsar.ProducerMessage
		var ids []pulsar.MessageID
		for len(all) < driverutil.AdminBatchSize {
			m, err := r.receive(ctx)
			if err != nil {
				return err
			}
			if m == nil {
				break
			}
			all, ids = append(all, copyMessage(m)), append(ids, m.ID())
		}
		if len(all) == 0 {
			return nil
		}
		if err := b.writeAll(ctx, to, all); err != nil {
			return err
		}
		if err := r.acknowledge(ids); err != nil {
			return err
		}
	}
}

func copyMessage(m pulsar.Message) *pulsar.ProducerMessage {
	return &pulsar.ProducerMessage{Payload: m.Payload(), Key: m.Key(), OrderingKey: m.OrderingKey(), Properties: m.Properties(), EventTime: m.EventTime()}
}
