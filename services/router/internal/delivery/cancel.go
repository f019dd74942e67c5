package delivery

import (
	"slices"

	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/token"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// Cancel is like Discard, but also accepts a FIFO delivery that has timed out and may still be running.
// If e is in flight, it returns the worker and the token of the delivery.
//
// A FIFO group must not run twice at once, and a worker may ignore the cancellation. The group therefore
// waits, as after a timeout, until the handler replies, is no longer reported, or its worker is lost.
func (tr *Tracker) Cancel(e *broker.Entry) (w *workers.Worker, deliveryToken string, canceled bool) {
	d, inFlight := DeliveryOf(e)
	if !inFlight || d.stage != stageRunning && d.stage != stageOverdue || tr.Queues.IsTransferring(e) {
		return nil, "", tr.Discard(e)
	}
	if d.stage == stageOverdue {
		tr.overdue = slices.DeleteFunc(tr.overdue, func(x *Delivery) bool { return x == d })
		d.stage = stageRunning // with the capacity and deadline that Discard releases
		d.Consumer.Occupy(e)
		new(deadlineList).add(d)
	}
	t, q, c := d.token, d.Queue, d.Consumer
	if q.IsFIFO() {
		placeholder := &broker.Entry{Key: e.Key, ID: e.ID, Queue: e.Queue, Group: e.Group}
		q.MarkOutstanding(placeholder)
		c.Worker.InFlight.Add(1)
		tr.overdue = append(tr.overdue, &Delivery{Entry: placeholder, Queue: q, Consumer: c, Started: d.Started, stage: stageOverdue, token: t, canceled: true})
		tr.nextOverduePoll = tr.Clock.Now
	}
	return c.Worker, string(tr.signer.Append(nil, t)), tr.Discard(e)
}

// finishCanceled advances the FIFO group that waits for the canceled delivery t, if there is one.
func (tr *Tracker) finishCanceled(t token.Token) {
	for _, d := range tr.overdue {
		if d.canceled && d.token == t {
			tr.finishOverdue(d)
			return
		}
	}
}
