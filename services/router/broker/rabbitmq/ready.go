//go:build !no_rabbitmq

package rabbitmq

import (
	"context"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// BrowseReady returns the first messages of the main queue.
func (b *Broker) BrowseReady(ctx context.Context, queue string, limit int) (first []driver.StoredMessage, err error) {
	err = b.browser.visitReady(ctx, queue, func(r *reader, d *driver.Delivery) error {
		if len(first) < limit {
			first = append(first, driver.StoredMessage{Message: d.Message, Meta: d.Meta, BrokerQueue: r.name})
		}
		return nil
	})
	return first, err
}

// RemoveReady deletes a message from the main queue.
func (b *Broker) RemoveReady(ctx context.Context, queue string, id protocol.MessageID) (removed []driver.StoredMessage, err error) {
	err = b.browser.visitReady(ctx, queue, func(r *reader, d *driver.Delivery) error {
		if d.Message.ID != id {
			return nil
		}
		err := r.Settle(ctx, []*driver.Delivery{d})
		if err == nil {
			removed = append(removed, driver.StoredMessage{Message: d.Message, Meta: d.Meta, BrokerQueue: r.name})
		}
		return err
	})
	return removed, err
}

// visitReady calls f for every message of the main queue. It always reads to the end, because the
// messages keep their order only if all of them are requeued together. The queue has no consumer, so
// visitReady can wait as long for the requeued messages as a reader of dead letters does.
func (b *browser) visitReady(ctx context.Context, queue string, f func(r *reader, d *driver.Delivery) error) error {
	n, err := b.layout.namesOf(queue)
	if err != nil {
		return err
	}
	return b.read(ctx, n.queue, n, maxDLQRequeuePolls, func(r *reader) error {
		for {
			d, err := r.Next(ctx)
			if err != nil || d == nil {
				return err
			}
			if err := f(r, d); err != nil {
				return err
			}
		}
	})
}
