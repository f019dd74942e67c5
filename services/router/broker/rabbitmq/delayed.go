//go:build !no_rabbitmq

package rabbitmq

import (
	"context"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// ApplyDelayedOp releases or discards messages in the holding queues.
func (b *Broker) ApplyDelayedOp(ctx context.Context, queue string, delays []int64, a driver.AdminOp) (sum int64, err error) {
	err = b.layout.eachHolding(queue, delays, func(n names, holding string) error {
		return b.browser.read(ctx, holding, n, func(r *reader) error {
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
