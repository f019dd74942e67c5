//go:build !no_rabbitmq

package rabbitmq

import (
	"context"
	"errors"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// Depth returns the message counts of a queue. It waits for running browse and admin operations, so
// that the messages they hold are counted.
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
	return b.browse(ctx, browser{n.dead, true}, n, limit, id)
}

// browser identifies a broker queue to read for inspection. dead marks a dead-letter queue, whose
// messages, unlike those of other queues, do not expire or get consumed during the read.
type browser struct {
	name string
	dead bool
}

// browseAttempts limits how often one request reads a queue.
const browseAttempts = 3

// browse returns the oldest messages of a queue, or the one with the given id. It repeats a
// read that a reset of the inspection connection has interrupted (see inspect).
func (b *Broker) browse(ctx context.Context, at browser, n names, limit int, id protocol.MessageID) (messages []driver.StoredMessage, err error) {
	for range browseAttempts {
		messages = nil
		err = b.read(ctx, at, n, func(r *reader) (err error) {
			messages, err = driverutil.Browse(ctx, r, n.ledger, at.name, limit, id)
			return err
		})
		if !errors.Is(err, errInterrupted) {
			break
		}
	}
	return messages, err
}

// errInterrupted marks a read that lost its channel and whose messages are all back in the
// queue, so that a second read will not miss any.
var errInterrupted = errors.New("the read was interrupted because it has no open AMQP channel")

// ApplyDeadLetterOp redrives or discards dead letters. A redriven dead letter is acknowledged only
// after the broker confirms its new copy.
func (b *Broker) ApplyDeadLetterOp(ctx context.Context, queue string, a driver.AdminOp) (int64, error) {
	n, err := b.namesOf(queue)
	if err != nil {
		return 0, err
	}
	return b.applyOp(ctx, browser{n.dead, true}, n, a, driverutil.Redriven)
}

// applyOp applies a to the messages in one broker queue. rewrite builds the copy to republish. An
// operation on one ID reads the whole queue, because the ID can occur more than once: identical
// messages written by other programs share their ID, and a dead letter may have been written twice.
func (b *Broker) applyOp(ctx context.Context, at browser, n names, a driver.AdminOp, rewrite func(*driver.Delivery, string) *driver.Outgoing) (total int64, err error) {
	err = b.read(ctx, at, n, func(r *reader) error {
		r.selective = a.ID != (protocol.MessageID{})
		if !a.Redrive {
			r.discarded = a.Discarded
		}
		for {
			count, err := driverutil.ApplyOpWith(ctx, r, a, func(d *driver.Delivery, actor string) *driver.Outgoing {
				if !d.Own {
					d.Message.ID = driverutil.NewID()
				}
				return rewrite(d, actor)
			})
			total += count
			if err != nil || count == 0 || !r.selective {
				return err
			}
		}
	})
	return total, err
}
