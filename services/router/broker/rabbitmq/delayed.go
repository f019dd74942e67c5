//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"errors"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// PurgeDelayed deletes the messages in the holding queues.
func (b *Broker) PurgeDelayed(ctx context.Context, queue string, delays []int64, discarded func(driver.CopyID)) (sum int64, err error) {
	n, err := b.layout.namesOf(queue)
	if err != nil {
		return 0, err
	}
	for _, ms := range delays {
		holding, err := b.layout.holdingName(n, ms)
		if err != nil {
			return sum, err
		}
		purge := holdingPurge{name: holding, queue: n.ledger, discarded: discarded}
		err = b.browser.purgeHolding(ctx, &purge)
		sum += purge.removed
		if err != nil {
			return sum, err
		}
	}
	return sum, nil
}

// holdingPurge is the deletion of the messages in one holding queue. It consumes them, because queue.purge
// would not report which copies it deleted.
type holdingPurge struct {
	name      string // of the holding queue on the broker
	queue     string // the broker-independent name of the main queue
	discarded func(driver.CopyID)

	received []driver.CopyID // not yet acknowledged
	lastTag  uint64
	removed  int64
}

// purgeHolding deletes the messages that are in a holding queue now, on a dedicated channel. After a failure, it
// requeues the rest and waits for the broker to count them again.
func (b *browser) purgeHolding(ctx context.Context, p *holdingPurge) error {
	defer b.browsing.Lock(p.name)()
	count, _, err := b.prober.reliableDepth(ctx, p.name)
	if err != nil || count == 0 {
		return err
	}
	ch, err := b.links.inspection.channel(ctx)
	if err != nil {
		return b.Wrap("failed to open a channel", err)
	}
	deliveries, err := b.startBrowsing(ch, p.name, count)
	if err == nil {
		err = b.Wrap("failed to remove messages from "+p.name, p.consume(ctx, ch, deliveries, count))
	}
	return errors.Join(err, b.requeueBrowsed(ctx, ch, p.name, count-p.removed))
}

// consume receives and acknowledges up to count messages. Fewer arrive if some become due meanwhile.
func (p *holdingPurge) consume(ctx context.Context, ch *amqp.Channel, deliveries <-chan amqp.Delivery, count int64) error {
	for range count {
		raw, received, err := nextDelivery(ctx, ch, deliveries)
		if err != nil {
			return err
		}
		if !received {
			break
		}
		d := decodeBrowsed(&raw, p.queue)
		p.lastTag = raw.DeliveryTag
		p.received = append(p.received, driver.CopyID{Queue: p.queue, ID: d.Message.ID, Published: d.Message.PublishedAt, Generation: d.Meta.Generation, Copy: d.Copy})
		if len(p.received) == driverutil.AdminBatchSize {
			if err := p.acknowledge(ch); err != nil {
				return err
			}
		}
	}
	return p.acknowledge(ch)
}

// acknowledge removes the received messages with one frame. A channel holds back separate acknowledgments
// while 32 commands to a quorum queue are pending, and drops them when it closes.
func (p *holdingPurge) acknowledge(ch *amqp.Channel) error {
	if len(p.received) == 0 {
		return nil
	}
	if err := ch.Ack(p.lastTag, true); err != nil {
		return err
	}
	for _, id := range p.received {
		p.discarded(id)
	}
	p.removed += int64(len(p.received))
	p.received = nil
	return nil
}
