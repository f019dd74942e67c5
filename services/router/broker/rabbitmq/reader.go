//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"errors"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// browser opens the readers with which operators list, move and remove stored messages.
type browser struct {
	*driverutil.Base
	layout   *layout
	links    *links
	prober   *prober
	topology *topology
	locks    *deadLetterLocks

	moves    *writer               // writes redriven messages
	browsing driverutil.KeyedMutex // serializes reads of a queue, since one reader would miss messages held by another
}

// republisher writes the copies of browsed messages to their main queue.
type republisher struct {
	b        *browser
	n        names
	ch       *amqp.Channel // open for as long as the broker holds the originals for this reader
	restored bool          // the main queue is known to exist
}

// Write writes messages to the main queue and waits for their confirmations. Messages that are still
// unsent when it returns are dropped, because the caller then requeues their originals.
func (r *republisher) Write(ctx context.Context, all []*driver.Outgoing) error {
	if err := r.prepareWrites(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan error, len(all))
	for _, w := range all {
		p, err := r.b.layout.encodeOutgoing(w)
		if err != nil {
			return err
		}
		r.b.moves.write(&outgoing{key: r.n.queue, message: p, ctx: ctx, done: func(err error) { results <- err }})
	}
	if err := r.awaitConfirms(ctx, len(all), results); err != nil {
		return protocol.Errorf(protocol.CodeUnavailable, "failed to move messages to %s: %s; they remain in their previous queue, but the broker may still store copies",
			r.n.queue, protocol.AsError(err).Message)
	}
	return nil
}

// awaitConfirms waits for n write results and returns the first error. It does not wait for the end of
// a resource alarm, because the caller holds the queue's lock.
func (r *republisher) awaitConfirms(ctx context.Context, n int, results <-chan error) (err error) {
	ticker := time.NewTicker(retryInterval)
	defer ticker.Stop()
	for n > 0 && err == nil {
		select {
		case err = <-results:
			n--
		case <-ticker.C:
			err = r.b.links.out.unavailable()
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	return err
}

// prepareWrites checks that copies can be written now, and ensures once that the main queue exists.
func (r *republisher) prepareWrites(ctx context.Context) error {
	if !r.restored {
		if err := r.b.topology.restore(ctx, r.n); err != nil {
			return err
		}
		if err := r.b.topology.newQueues.wait(ctx, false, r.n.queue); err != nil {
			return r.b.Wrap("failed to write to queue "+r.n.queue, err)
		}
		r.restored = true
	}
	if r.ch.IsClosed() { // the originals were requeued, so copies would duplicate them
		return r.b.Wrap("failed to write to queue "+r.n.queue, amqp.ErrClosed)
	}
	return r.b.links.out.unavailable()
}

// browserTag is the tag of consumers that only inspect a queue.
const browserTag = "waybill-browser"

// maxBrowsePrefetch is below the maximum prefetch count of a channel. Larger queues are read
// without a prefetch limit.
const maxBrowsePrefetch = 60_000

// startBrowsing starts a consumer for n messages.
func (b *browser) startBrowsing(ch *amqp.Channel, name string, n int64) (<-chan amqp.Delivery, error) {
	if n > maxBrowsePrefetch {
		n = 0
	}
	if err := ch.Qos(int(n), 0, false); err != nil {
		return nil, b.Wrap("failed to set the channel's prefetch count", err)
	}
	deliveries, err := ch.Consume(name, browserTag, false, false, false, false, nil)
	return deliveries, b.Wrap("failed to read messages in "+name, err)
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
func (b *browser) requeueBrowsed(ctx context.Context, ch *amqp.Channel, name string, left int64) error {
	if !ch.IsClosed() && ch.Close() == nil {
		return b.prober.awaitRequeued(ctx, name, left, maxRequeuePolls)
	}
	err := b.prober.awaitRequeued(ctx, name, left, maxDLQRequeuePolls)
	return errors.Join(b.Wrap("failed to read queue "+name, amqp.ErrClosed), err)
}

const (
	requeuePollInterval = 5 * time.Millisecond
	maxDLQRequeuePolls  = 400

	// maxRequeuePolls applies to queues that messages can leave meanwhile, because they are due or the
	// queue has a consumer.
	maxRequeuePolls = 40
)

// decodeBrowsed converts a delivery that is only inspected. The ID of an external message is its
// fingerprint.
func decodeBrowsed(from *amqp.Delivery, queue string) *driver.Delivery {
	d := &driver.Delivery{Copy: headerCount(from.Headers[driverutil.HeaderCopy]), Tag: strconv.FormatUint(from.DeliveryTag, 10)}
	if d.Message, d.Meta, d.Own = decodeMessage(from); !d.Own {
		d.Fingerprint, d.Undated = d.Message.ID, from.Timestamp.IsZero()
	}
	d.Meta.Queue = queue
	return d
}
