package shard

import (
	"time"

	"github.com/waybill-mq/waybill/services/router/internal/execution/backpressure"
	"github.com/waybill-mq/waybill/services/router/internal/execution/room"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

func (sh *shard) wireBackpressure() {
	sh.pressure = backpressure.Controller{
		Clock: &sh.clock, Queues: &sh.queues, Executions: &sh.executions, Admission: &sh.admission, Limits: sh.env.Limits, Items: &sh.items,
	}
	sh.room = room.Scheduler{Clock: &sh.clock, Ledger: sh.ledger, Queues: &sh.queues, Executions: &sh.executions, Quotas: &sh.admission, Shards: sh.env.Leases.Total()}
}

func (sh *shard) onAcknowledged(q *queue.Queue, duration time.Duration) {
	sh.executions.AddAttempt(q.Name, duration)
	sh.pressure.Acknowledged(q, duration)
	sh.room.Acknowledged(q)
}

// isBlocked reports whether q must deliver nothing now, whichever consumers it has.
func (sh *shard) isBlocked(q *queue.Queue) bool {
	return q.IsHalted() || q.IsBeingRevised() || q.Deciding() >= sh.decider.QueueLimit() || sh.emitter.Blocks(q) || sh.queues.Remote.Blocks(q) ||
		sh.pressure.Blocks(q) || sh.room.Blocks(q)
}
