//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"errors"
	"fmt"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/remote"
)

// Depth implements driver.Driver. It waits for running browse and admin operations, so that the
// messages they hold are counted.
func (b *Broker) Depth(ctx context.Context, queue string, delays []int64) (driver.Depth, error) {
	n, err := b.namesOf(queue)
	if err != nil {
		return driver.Depth{}, err
	}
	var d driver.Depth
	if d.Ready, d.Active, err = b.reliableDepth(ctx, n.queue); err != nil {
		return d, err
	}
	for _, ms := range delays {
		name, err := b.holdingName(n, ms)
		if err != nil {
			return d, err
		}
		waiting, err := b.lockedDepth(ctx, name)
		if err != nil {
			return d, err
		}
		d.Delayed += waiting
	}
	d.Dead, err = b.lockedDepth(ctx, n.dead)
	return d, err
}

// lockedDepth returns a queue's message count once this router is not browsing it.
func (b *Broker) lockedDepth(ctx context.Context, queue string) (int64, error) {
	defer b.browsing.Lock(queue)()
	n, _, err := b.reliableDepth(ctx, queue)
	return n, err
}

// BrowseDeadLetters returns the oldest dead letters. It consumes them without acknowledging and
// then closes the channel, so the broker requeues them in order.
func (b *Broker) BrowseDeadLetters(ctx context.Context, queue string, limit int, id protocol.MessageID) (messages []driver.StoredMessage, err error) {
	n, err := b.namesOf(queue)
	if err != nil {
		return nil, err
	}
	return b.browse(ctx, browser{n.dead, true}, queue, limit, id)
}

// browser reads one broker queue for inspection. Unlike other queues, a dead-letter queue never
// loses messages by itself.
type browser struct {
	name string
	dead bool
}

// browseAttempts limits how often one request reads a queue.
const browseAttempts = 3

// browse returns the oldest messages of a queue, or the one with the given id. It repeats a
// read that a reset of the inspection connection has interrupted (see inspect).
func (b *Broker) browse(ctx context.Context, at browser, queue string, limit int, id protocol.MessageID) (messages []driver.StoredMessage, err error) {
	for range browseAttempts {
		if messages, err = b.browseOnce(ctx, at, queue, limit, id); !errors.Is(err, errInterrupted) {
			break
		}
	}
	return messages, err
}

// errInterrupted marks a read that lost its channel and whose messages are all back in the
// queue, so that a second read will not miss any.
var errInterrupted = errors.New("the read was interrupted")

func (b *Broker) browseOnce(ctx context.Context, at browser, queue string, limit int, id protocol.MessageID) (messages []driver.StoredMessage, err error) {
	byID := id != (protocol.MessageID{})
	if byID {
		limit = noLimit
	}
	_, err = b.read(ctx, at, int64(limit), func(_ *amqp.Channel, d *amqp.Delivery) (int64, error) {
		l := at.decode(d, queue)
		if !byID || l.Message.ID == id {
			if messages = append(messages, l); byID {
				return 0, errStopRead
			}
		}
		return 0, nil
	}, func() (int64, error) { return 0, nil })
	return messages, err
}

// read consumes at most limit of the messages that are in a queue when it starts, on a dedicated
// channel. It calls f for each message and end afterwards; both return the number of messages they
// settled. The rest are requeued. If a dead letter was written twice, f receives the first copy and
// read deletes the second.
func (b *Broker) read(ctx context.Context, at browser, limit int64, f func(ch *amqp.Channel, d *amqp.Delivery) (int64, error), end func() (int64, error)) (settled int64, err error) {
	defer b.browsing.Lock(at.name)()
	exists, _, err := b.reliableDepth(ctx, at.name)
	if err != nil || exists == 0 {
		return 0, err
	}
	ch, err := b.inspection.channel(ctx)
	if err != nil {
		return 0, errors.Join(b.Wrap("failed to open a channel", err), errInterrupted)
	}
	limit = min(limit, exists)
	// Consume every message. Requeued messages go behind those requeued earlier, so requeuing only
	// some of them would change the order.
	deliveries, err := b.startBrowsing(ch, at.name, exists)
	seen := seenSet{}
	var readErr error // set if some messages did not arrive; end still runs for the others
	for i := int64(0); i < limit && err == nil; i++ {
		var more int64
		d, received, receiveErr := nextDelivery(ctx, ch, deliveries)
		if !received {
			readErr = b.Wrap("failed to read messages in "+at.name, receiveErr)
			break
		}
		if at.dead && seen.isRepeat(&d) {
			err = b.Wrap("failed to remove a dead letter", d.Ack(false))
			exists--
			continue
		}
		if more, err = f(ch, &d); errors.Is(err, errStopRead) {
			err = nil
			break
		}
		settled += more
	}
	if err != nil {
		return settled, errors.Join(err, b.requeueBrowsed(ctx, ch, at, exists-settled))
	}
	more, err := end()
	settled += more
	return settled, errors.Join(readErr, err, b.requeueBrowsed(ctx, ch, at, exists-settled))
}

// seenSet holds the dead letters read so far.
type seenSet map[seenKey]struct{}

type seenKey struct {
	id         string
	generation uint32
}

// isRepeat records a dead letter and reports whether it was already read. It returns false for
// external messages.
func (s seenSet) isRepeat(d *amqp.Delivery) bool {
	if _, own := ownID(d); !own {
		return false
	}
	k := seenKey{d.MessageId, headerCount(d.Headers[protocol.HeaderGeneration])}
	_, again := s[k]
	s[k] = struct{}{}
	return again
}

// errStopRead ends a read early.
var errStopRead = errors.New("stop reading")

// maxBrowsePrefetch is below the maximum prefetch count of a channel. Larger queues are read
// without a prefetch limit.
const maxBrowsePrefetch = 60_000

// startBrowsing starts a consumer for n messages.
func (b *Broker) startBrowsing(ch *amqp.Channel, queue string, n int64) (<-chan amqp.Delivery, error) {
	if n > maxBrowsePrefetch {
		n = 0
	}
	if err := ch.Qos(int(n), 0, false); err != nil {
		return nil, b.Wrap("failed to set the channel's prefetch count", err)
	}
	deliveries, err := ch.Consume(queue, "waybill-browser", false, false, false, false, nil)
	return deliveries, b.Wrap("failed to read dead letters in "+queue, err)
}

// nextDelivery returns the next delivery. It returns false and a nil error if the queue has no
// more.
func nextDelivery(ctx context.Context, ch *amqp.Channel, deliveries <-chan amqp.Delivery) (amqp.Delivery, bool, error) {
	d, received, err := remote.ReceiveExpected(ctx, deliveries, deliveryWait, func(context.Context) (bool, error) {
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
		polls = maxRequeuePolls // due messages leave this queue by themselves
	}
	for range polls {
		q, exists, err := b.passive(ctx, at.name)
		requeued := err == nil && (!exists || int64(q.Messages) >= left)
		if requeued && lost != nil {
			return errors.Join(lost, errInterrupted)
		}
		if requeued || err != nil || !mesh.Sleep(ctx, requeuePollInterval) {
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

// decode converts a delivery to a StoredMessage. If the broker itself dead-lettered the message,
// the error holds the broker's reason.
func (at browser) decode(d *amqp.Delivery, queue string) driver.StoredMessage {
	m, meta, own := decodeMessage(d)
	meta.Queue = queue
	if reason := headerString(d.Headers["x-first-death-reason"]); at.dead && reason != "" && (!own || meta.Reason == "") {
		meta.Reason = protocol.ReasonBroker
		meta.Error = fmt.Sprintf("dead-lettered by the broker (%s) from %s", reason, headerString(d.Headers["x-first-death-queue"]))
	}
	return driver.StoredMessage{Message: m, Meta: meta, BrokerQueue: at.name}
}

// adminBatchSize is the number of messages that an admin operation processes at a time.
const adminBatchSize = 256

// ApplyDeadLetterOp redrives or discards dead letters. A redriven dead letter is acknowledged only
// after the broker confirms its new copy.
func (b *Broker) ApplyDeadLetterOp(ctx context.Context, queue string, a driver.AdminOp) (int64, error) {
	n, err := b.namesOf(queue)
	if err != nil {
		return 0, err
	}
	return b.applyOp(ctx, browser{n.dead, true}, n, a, encodeRedrive)
}

// applyOp applies a to the messages in one broker queue. encode builds the copy to republish.
func (b *Broker) applyOp(ctx context.Context, at browser, n names, a driver.AdminOp, encode func(*amqp.Delivery, *driver.StoredMessage, string) (amqp.Publishing, error)) (int64, error) {
	var batch *adminBatch
	return b.read(ctx, at, noLimit, func(ch *amqp.Channel, d *amqp.Delivery) (_ int64, err error) {
		l := at.decode(d, n.ledger)
		byID := a.ID != (protocol.MessageID{})
		if byID && l.Message.ID != a.ID {
			return 0, nil
		}
		if batch == nil {
			if batch, err = b.newAdminBatch(ctx, ch, n, byID); err != nil {
				return 0, err
			}
		}
		if !a.Redrive {
			return batch.add(ctx, adminItem{d: d, copyID: copyIDOf(d, l.Message, &l.Meta)})
		}
		if _, own := ownID(d); !own { // identical external messages share a fingerprint
			l.Message.ID = remote.NewID()
		}
		message, err := encode(d, &l, a.Actor)
		if err != nil {
			return 0, err
		}
		b.capPriority(&message)
		return batch.add(ctx, adminItem{d: d, republish: &message})
	}, func() (int64, error) { return batch.finish(ctx) })
}

// noLimit exceeds the length of any queue, so a read covers all messages present when it starts.
const noLimit = 1 << 40

// adminBatch processes the messages of an admin operation in batches, with one acknowledgment per
// batch.
type adminBatch struct {
	b       *Broker
	n       names
	ch      *amqp.Channel
	single  bool // acknowledge individually, because skipped messages must stay
	returns chan amqp.Return
	items   []adminItem
}

// adminItem is a message in an adminBatch, with its republished copy and that copy's confirmation.
// Both are nil for a discarded message.
type adminItem struct {
	d         *amqp.Delivery
	republish *amqp.Publishing
	confirm   *amqp.DeferredConfirmation
	copyID    remote.CopyID
}

func (b *Broker) newAdminBatch(ctx context.Context, ch *amqp.Channel, n names, single bool) (*adminBatch, error) {
	if err := ch.Confirm(false); err != nil {
		return nil, b.Wrap("failed to enable publisher confirms", err)
	}
	if err := b.restore(ctx, n); err != nil {
		return nil, err
	}
	if err := b.newQueues.wait(ctx, n.queue); err != nil {
		return nil, b.Wrap("failed to write to queue "+n.queue, err)
	}
	return &adminBatch{b: b, n: n, ch: ch, single: single, returns: ch.NotifyReturn(make(chan amqp.Return, 2*adminBatchSize))}, nil
}

// encodeRedrive encodes a dead letter at attempt 1 of its next generation.
func encodeRedrive(_ *amqp.Delivery, l *driver.StoredMessage, actor string) (amqp.Publishing, error) {
	meta := broker.Meta{Queue: l.Meta.Queue, Generation: l.Meta.Generation + 1, Attempt: 1, Spans: l.Meta.Spans}
	meta.AddEvent(message.Event{Kind: message.EventRedriven, At: time.Now().UnixNano(), Generation: meta.Generation, Attempt: 1, Actor: actor})
	return encodeMessage(l.Message, &meta)
}

// add adds a message to the batch and returns the number settled if that completed the batch.
func (r *adminBatch) add(ctx context.Context, t adminItem) (_ int64, err error) {
	if t.republish != nil {
		if t.confirm, err = r.ch.PublishWithDeferredConfirm("", r.n.queue, true, false, *t.republish); err != nil {
			return 0, r.b.Wrap("failed to republish a message", err)
		}
	}
	r.items = append(r.items, t)
	if len(r.items) < adminBatchSize {
		return 0, nil
	}
	return r.finish(ctx)
}

// finish waits for the batch's copies to be confirmed and then acknowledges the originals.
func (r *adminBatch) finish(ctx context.Context) (int64, error) {
	if r == nil || len(r.items) == 0 {
		return 0, nil
	}
	all := r.items
	r.items = nil
	for _, t := range all {
		if t.confirm == nil {
			continue
		}
		confirmed, err := t.confirm.WaitContext(ctx)
		if err != nil || !confirmed || len(r.returns) > 0 {
			return 0, protocol.Errorf(protocol.CodeUnavailable, "failed to redrive dead letters of %s: the broker did not accept them; they remain in the dead-letter queue", r.n.queue)
		}
	}
	n, err := r.settle(all)
	for _, t := range all[:n] {
		if t.republish == nil {
			r.b.inTransit.Remove(t.copyID)
		}
	}
	return int64(n), err
}

// settle acknowledges the messages and returns their number.
func (r *adminBatch) settle(all []adminItem) (int, error) {
	if !r.single {
		return len(all), r.b.Wrap("failed to remove dead letters", all[len(all)-1].d.Ack(true))
	}
	for i, t := range all {
		if err := t.d.Ack(false); err != nil {
			return i, r.b.Wrap("failed to remove a dead letter", err)
		}
	}
	return len(all), nil
}
