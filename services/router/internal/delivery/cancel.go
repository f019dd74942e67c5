package delivery

import (
	"slices"

	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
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
		tr.addPlaceholder(e, c, t, d.Started)
	}
	return c.Worker, string(tr.signer.Append(nil, t)), tr.Discard(e)
}

// addPlaceholder tracks a handler of e whose outcome will have no effect. The FIFO group of e waits until it has stopped.
func (tr *Tracker) addPlaceholder(e *broker.Entry, c *queue.Consumer, t Token, started int64) *Delivery {
	placeholder := &broker.Entry{Key: e.Key, ID: e.ID, Queue: e.Queue, Group: e.Group}
	d := &Delivery{Entry: placeholder, Queue: tr.Queues.Of(e), Consumer: c, Started: started, stage: stageOverdue, token: t, isPlaceholder: true}
	d.Queue.MarkOutstanding(placeholder)
	c.Worker.InFlight.Add(1)
	tr.overdue = append(tr.overdue, d)
	tr.nextOverduePoll = tr.Clock.Now
	return d
}

// findPlaceholder returns the placeholder for the delivery t, or nil.
func (tr *Tracker) findPlaceholder(t Token) *Delivery {
	for _, d := range tr.overdue {
		if d.isPlaceholder && d.token == t {
			return d
		}
	}
	return nil
}

// finishPlaceholder releases the messages that wait for the placeholder of the delivery t, if there is one.
func (tr *Tracker) finishPlaceholder(t Token) {
	if d := tr.findPlaceholder(t); d != nil {
		tr.finishOverdue(d)
	}
}
