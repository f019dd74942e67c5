package topic

import (
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Orphans disposes of the messages that arrive in a defunct queue: that of a non-durable subscriber
// that has disconnected, or of a durable one that was deleted.
type Orphans struct {
	Clock    *clock.Tick
	Stores   *stores.Set
	Queues   *queue.Table
	Bindings *Bindings
	Targets  shardenv.Targets
	Tracker  queue.Tracker
	Mover    queue.Mover

	waiting []*broker.Entry // to be dead-lettered once the DLQ shards are known
}

// Add disposes of an entry in a defunct queue. It discards a new message, and dead-letters
// a redriven one again with an explanation.
func (op *Orphans) Add(e *broker.Entry, q *queue.Queue) {
	op.Bindings.scheduleQueueDelete(q)
	if e.Generation == 0 {
		op.Tracker.Discard(e)
		return
	}
	meta := op.Stores.Of(e).Meta(e)
	meta.Reason, meta.Error = protocol.ReasonListenerGone, "the listener is no longer connected: discard the message, or publish it again"
	meta.LastFailure, meta.FirstFailure, meta.Due = op.Clock.Wall, op.Clock.Wall, 0
	if op.Mover.DeadLetter(e, meta) {
		queue.MarkSettled(e)
		return
	}
	queue.MarkOrphaned(e)
	op.waiting = append(op.waiting, e)
}

// Tick dead-letters the orphans that arrived before the DLQ shards were known.
func (op *Orphans) Tick() {
	if len(op.waiting) == 0 || !op.Targets.Known() {
		return
	}
	orphans := op.waiting
	op.waiting = nil
	for _, e := range orphans {
		if queue.StateOf(e) == queue.StateOrphaned {
			op.Add(e, op.Queues.Of(e))
		}
	}
}
