package delivery

import (
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// Reject ends e as if it had been delivered to c, and c's handler had rejected it with the given error text. The queue's
// on_dead_letter option therefore applies.
func (tr *Tracker) Reject(e *broker.Entry, c *queue.Consumer, text string) {
	d := tr.start(e, c.Source, c)
	d.isMeshRejection = true
	tr.releaseCapacity(d)
	tr.fail(d, protocol.Rejected, text)
}

// HasHandlerError reports whether d has ended with an error that its handler has returned in time.
func (d *Delivery) HasHandlerError() bool {
	return d.Outcome == protocol.Failed || d.Outcome == protocol.Rejected && !d.isMeshRejection
}
