package delivery

import (
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// refuse ends a delivery that its worker cannot decode. The first refusal of a message is recorded like a snooze, and
// the final one dead-letters it. Any other requeues it without a write, like a declined delivery.
func (oc *Outcomes) refuse(d *Delivery, result deliveryResult) {
	q, c := d.Queue, d.Consumer
	d.queueTime, d.handlerTime, d.function = nil, nil, nil // no handler has run
	q.Limiter.Refund(d.Entry, d.Started)
	c.ResetBackoff()
	kind := c.Refuse(d.Entry, result.errorText, d.Started)
	if kind != queue.RefusalRepeated {
		d.isFinalRefusal = kind == queue.RefusalFinal
		oc.Tracker.releaseCapacity(d)
		oc.fail(d, result)
		return
	}
	d.dropSpan()
	oc.Queues.Count(q, ledger.Delivered)
	oc.Queues.Count(q, ledger.Requeued)
	oc.returnToQueue(d)
}
