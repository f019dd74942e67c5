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
	n, err := b.layout.namesOf(queue)
	if err != nil {
		return driver.Depth{}, err
	}
	var d driver.Depth
	if d.Ready, d.Active, err = b.prober.reliableDepth(ctx, n.queue); err != nil {
		return d, err
	}
	for _, ms := range delays {
		name, err := b.layout.holdingName(n, ms)
		if err != nil {
			return d, err
		}
		waiting, err := b.browser.lockedDepth(ctx, name)
		if err != nil {
			return d, err
		}
		d.Delayed += waiting
	}
	d.Dead, err = b.DeadLetters.Count(ctx, queue, func() (int64, error) { return b.locks.countDeadLetters(ctx, n) })
	return d, err
}

// lockedDepth returns a queue's message count once this router is not browsing it.
func (b *browser) lockedDepth(ctx context.Context, queue string) (int64, error) {
	defer b.browsing.Lock(queue)()
	n, _, err := b.prober.reliableDepth(ctx, queue)
	return n, err
}

// browseAttempts limits how often one request reads a queue.
const browseAttempts = 3

// browse returns the oldest messages of a queue, or the one with the given id. It repeats a
// read that a reset of the inspection connection has interrupted (see inspect).
func (b *browser) browse(ctx context.Context, name string, n names, limit int, id protocol.MessageID) (messages []driver.StoredMessage, err error) {
	for range browseAttempts {
		messages = nil
		err = b.read(ctx, name, n, maxRequeuePolls, func(r *reader) (err error) {
			messages, err = driverutil.Browse(ctx, r, n.ledger, name, limit, id)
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
