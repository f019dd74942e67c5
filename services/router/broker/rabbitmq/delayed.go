//go:build !no_rabbitmq

package rabbitmq

import (
	"context"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// BrowseDelayed reads the holding queues, in which delayed messages wait until their TTL expires.
// There is one holding queue per delay. A message does not expire while it is being read, but does
// once it is requeued.
func (b *Broker) BrowseDelayed(ctx context.Context, queue string, delays []int64, n int, id protocol.MessageID) (all []driver.StoredMessage, err error) {
	err = b.layout.eachHolding(queue, delays, func(at names, holding string) error {
		found, err := b.browser.browse(ctx, holding, at, n, id)
		driverutil.SetLags(found) // a message expires only at the head of its queue
		all = append(all, found...)
		return err
	})
	return all, err
}

// ApplyDelayedOp releases or discards messages in the holding queues.
func (b *Broker) ApplyDelayedOp(ctx context.Context, queue string, delays []int64, a driver.AdminOp) (sum int64, err error) {
	err = b.layout.eachHolding(queue, delays, func(n names, holding string) error {
		return b.browser.read(ctx, holding, n, maxRequeuePolls, func(r *reader) error {
			if !a.Redrive {
				r.discarded = a.Discarded
			}
			count, err := driverutil.ApplyOp(ctx, r, a)
			sum += count
			return err
		})
	})
	return sum, err
}

// FindReady searches the main queue for the message with the given ID without removing it.
func (b *Broker) FindReady(ctx context.Context, queue string, id protocol.MessageID) ([]driver.StoredMessage, error) {
	n, err := b.layout.namesOf(queue)
	if err != nil {
		return nil, err
	}
	return b.browser.browse(ctx, n.queue, n, 0, id)
}

func (l *layout) eachHolding(queue string, delays []int64, f func(n names, holding string) error) error {
	n, err := l.namesOf(queue)
	if err != nil {
		return err
	}
	for _, ms := range delays {
		holding, err := l.holdingName(n, ms)
		if err == nil {
			err = f(n, holding)
		}
		if err != nil {
			return err
		}
	}
	return nil
}
