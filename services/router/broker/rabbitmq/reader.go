//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// reader reads, republishes and removes the messages of one broker queue, on a dedicated channel.
// It implements driverutil.DeadLetterReader but also works on other queues.
type reader struct {
	b          *Broker
	at         browser
	n          names
	ch         *amqp.Channel
	deliveries <-chan amqp.Delivery
	returns    chan amqp.Return // nil until the first copy is written
	seen       seenSet

	unread, unsettled int64
	selective         bool                // acknowledge individually, because skipped messages must stay
	discarded         func(driver.CopyID) // receives each settled message, if not nil
}

// read calls f with a reader of the messages that are in a queue now. It then requeues those that f
// did not settle.
func (b *Broker) read(ctx context.Context, at browser, n names, f func(r *reader) error) error {
	defer b.browsing.Lock(at.name)()
	count, _, err := b.reliableDepth(ctx, at.name)
	if err != nil || count == 0 {
		return err
	}
	r := &reader{b: b, at: at, n: n, seen: seenSet{}, unread: count, unsettled: count}
	if r.ch, err = b.inspection.channel(ctx); err != nil {
		return errors.Join(b.Wrap("failed to open a channel", err), errInterrupted)
	}
	// Consume every message. Requeued messages go behind those requeued earlier, so requeuing only
	// some of them would change the order.
	if r.deliveries, err = b.startBrowsing(r.ch, at, count); err == nil {
		err = f(r)
	}
	return errors.Join(err, b.requeueBrowsed(ctx, r.ch, at, r.unsettled))
}

// Next returns the next message. If a dead letter was written twice, it returns the first copy and
// deletes the second.
func (r *reader) Next(ctx context.Context) (*driver.Delivery, error) {
	for r.unread > 0 {
		d, received, err := nextDelivery(ctx, r.ch, r.deliveries)
		if !received {
			r.unread = 0
			return nil, r.b.Wrap("failed to read messages in "+r.at.name, err)
		}
		r.unread--
		if !r.at.dead || !r.seen.isRepeat(&d) {
			return r.at.decode(&d, r.n.ledger), nil
		}
		r.unsettled--
		if err := d.Ack(false); err != nil {
			return nil, r.b.Wrap("failed to remove a dead letter", err)
		}
	}
	return nil, nil //nolint:nilnil // the end of the queue
}

// Redrive writes messages to the main queue and waits for their confirmations.
func (r *reader) Redrive(ctx context.Context, all []*driver.Outgoing) error {
	if err := r.prepareWrites(ctx); err != nil {
		return err
	}
	confirms := make([]*amqp.DeferredConfirmation, len(all))
	for i, w := range all {
		p, err := r.b.encodeOutgoing(w)
		if err != nil {
			return err
		}
		if confirms[i], err = r.ch.PublishWithDeferredConfirm("", r.n.queue, true, false, p); err != nil {
			return r.b.Wrap("failed to republish a message", err)
		}
	}
	for _, confirm := range confirms {
		if confirmed, err := confirm.WaitContext(ctx); err != nil || !confirmed || len(r.returns) > 0 {
			return protocol.Errorf(protocol.CodeUnavailable, "failed to move %s to %s: the broker did not accept them; they remain in %s", r.at.contents(), r.n.queue, r.at.name)
		}
	}
	return nil
}

// prepareWrites enables confirms and ensures that the main queue exists, once.
func (r *reader) prepareWrites(ctx context.Context) error {
	if r.returns != nil {
		return nil
	}
	if err := r.ch.Confirm(false); err != nil {
		return r.b.Wrap("failed to enable publisher confirms", err)
	}
	if err := r.b.restore(ctx, r.n); err != nil {
		return err
	}
	if err := r.b.newQueues.wait(ctx, r.n.queue); err != nil {
		return r.b.Wrap("failed to write to queue "+r.n.queue, err)
	}
	r.returns = r.ch.NotifyReturn(make(chan amqp.Return, 2*driverutil.AdminBatchSize))
	return nil
}

// Settle acknowledges a batch with a single AMQP frame. If r.selective is set, the batch has one
// message and only that message is acknowledged.
func (r *reader) Settle(all []*driver.Delivery) error {
	last, err := strconv.ParseUint(all[len(all)-1].Tag, 10, 64)
	if err == nil {
		err = r.ch.Ack(last, !r.selective)
	}
	if err != nil {
		return r.b.Wrap("failed to remove "+r.at.contents()+" from "+r.at.name, err)
	}
	r.unsettled -= int64(len(all))
	for i := 0; i < len(all) && r.discarded != nil; i++ {
		r.discarded(driver.CopyID{Queue: r.n.ledger, ID: all[i].Message.ID, Generation: all[i].Meta.Generation, Copy: all[i].Copy})
	}
	return nil
}

// seenSet holds the dead letters read so far.
type seenSet map[seenKey]struct{}

type seenKey struct {
	id         string
	generation uint32
}

// isRepeat records a dead letter and reports whether it was already read. It returns false for a
// message written by a program other than Waybill.
func (s seenSet) isRepeat(d *amqp.Delivery) bool {
	if _, own := ownID(d); !own {
		return false
	}
	k := seenKey{d.MessageId, headerCount(d.Headers[protocol.HeaderGeneration])}
	_, again := s[k]
	s[k] = struct{}{}
	return again
}

// maxBrowsePrefetch is below the maximum prefetch count of a channel. Larger queues are read
// without a prefetch limit.
const maxBrowsePrefetch = 60_000

// startBrowsing starts a consumer for n messages.
func (b *Broker) startBrowsing(ch *amqp.Channel, at browser, n int64) (<-chan amqp.Delivery, error) {
	if n > maxBrowsePrefetch {
		n = 0
	}
	if err := ch.Qos(int(n), 0, false); err != nil {
		return nil, b.Wrap("failed to set the channel's prefetch count", err)
	}
	deliveries, err := ch.Consume(at.name, "waybill-browser", false, false, false, false, nil)
	return deliveries, b.Wrap("failed to read "+at.contents()+" in "+at.name, err)
}

// nextDelivery returns the next delivery. It returns false and a nil error if the queue has no
// more.
func nextDelivery(ctx context.Context, ch *amqp.Channel, deliveries <-chan amqp.Delivery) (amqp.Delivery, bool, error) {
	d, received, err := driverutil.ReceiveExpected(ctx, deliveries, deliveryWait, func(context.Context) (bool, error) {
		return true, ch.Qos(0, 0, false) // affects no consumer; the reply arrives after all deliveries on the wire
	})
	if !received && err == nil && ch.IsClosed() {
		err = amqp.ErrClosed
	}
	return d, received, err
}

// deliveryWait exceeds the time a responsive broker needs to send a queued message, even a large
// one on a slow machine.
const deliveryWait = 5 * time.Second

// requeueBrowsed requeues the unsettled messages and waits until the broker counts them again,
// because other readers would miss them until then.
func (b *Broker) requeueBrowsed(ctx context.Context, ch *amqp.Channel, at browser, left int64) error {
	var lost error
	if ch.IsClosed() || ch.Close() != nil {
		lost = b.Wrap("failed to read queue "+at.name, amqp.ErrClosed)
	}
	polls := maxDLQRequeuePolls
	if !at.dead && lost == nil {
		polls = maxRequeuePolls // wait less, because messages that are due can leave this queue meanwhile
	}
	for range polls {
		q, exists, err := b.passive(ctx, at.name)
		requeued := err == nil && (!exists || int64(q.Messages) >= left)
		if requeued && lost != nil {
			return errors.Join(lost, errInterrupted)
		}
		if requeued || err != nil || !driverutil.Sleep(ctx, requeuePollInterval) {
			return errors.Join(lost, err)
		}
	}
	return lost // another consumer has taken the messages
}

const (
	requeuePollInterval = 5 * time.Millisecond
	maxDLQRequeuePolls  = 400

	maxRequeuePolls = 40
)

// contents names what the queue holds, for error messages. A queue without dead letters holds
// delayed or ready messages.
func (at browser) contents() string {
	if at.dead {
		return "dead letters"
	}
	return "messages"
}

// decode converts a browsed delivery. If the broker itself dead-lettered the message,
// the error holds the broker's reason.
func (at browser) decode(d *amqp.Delivery, queue string) *driver.Delivery {
	m, meta, own := decodeMessage(d)
	meta.Queue = queue
	if reason := headerString(d.Headers["x-first-death-reason"]); at.dead && reason != "" && (!own || meta.Reason == "") {
		meta.Reason = protocol.ReasonBroker
		meta.Error = fmt.Sprintf("dead-lettered by the broker (%s) from %s", reason, headerString(d.Headers["x-first-death-queue"]))
	}
	return &driver.Delivery{Message: m, Meta: meta, Own: own, Copy: headerCount(d.Headers[driverutil.HeaderCopy]), Tag: strconv.FormatUint(d.DeliveryTag, 10)}
}
