package driverutil_test

import (
	"context"
	"errors"
	"testing"

	"github.com/waybill-mq/waybill/internal/message"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// fakeReader has a number of dead letters and rejects the copies of all but the first batch.
type fakeReader struct{ left, redriven, settled int }

func (r *fakeReader) Next(context.Context) (d *driver.Delivery, err error) {
	r.left--
	if r.left >= 0 {
		d = &driver.Delivery{Message: &message.Message{}}
	}
	return d, nil
}

func (r *fakeReader) Redrive(_ context.Context, all []*driver.Outgoing) error {
	if r.redriven > 0 {
		return driver.ErrUnconfirmed
	}
	r.redriven = len(all)
	return nil
}

func (r *fakeReader) Settle(all []*driver.Delivery) error { r.settled += len(all); return nil }

func TestApplyOp_SettlesOnlyConfirmedBatches(t *testing.T) {
	t.Parallel()
	r := &fakeReader{left: driverutil.AdminBatchSize + 1}
	n, err := driverutil.ApplyOp(t.Context(), r, driver.AdminOp{Redrive: true})
	if n != driverutil.AdminBatchSize || r.settled != driverutil.AdminBatchSize || !errors.Is(err, driver.ErrUnconfirmed) {
		t.Errorf("got %d, %v with %d settled, want one batch and ErrUnconfirmed", n, err, r.settled)
	}
}
