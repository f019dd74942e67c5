//go:build !no_rabbitmq

package rabbitmq

import (
	"context"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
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
