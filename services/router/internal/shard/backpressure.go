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
	sh.room = room.Scheduler{Clock: &sh.clock, Ledger: sh.ledger, Queues: &sh.queues, Executions: &sh.executions.Meter, Quotas: &sh.admission, Shards: sh.env.Leases.Total()}
}

func (sh *shard) onAcknowledged(q *queue.Queue, duration time.Duration) {
	sh.executions.Timings.Add(q.Name, duration)
	sh.pressure.Acknowledged(q, duration)
	sh.room.Acknowledged(q)
}

// RefusalOf implements queue.Gatekeepers.
func (sh *shard) RefusalOf(q *queue.Queue) error { return sh.emitter.Refusal(q) }

// IsBusy implements queue.Gatekeepers.
func (sh *shard) IsBusy(q *queue.Queue) bool {
	return q.Deciding() >= sh.decider.QueueLimit() || sh.emitter.IsBusy(q)
}

// ApplyBackpressure implements queue.Gatekeepers.
func (sh *shard) ApplyBackpressure(q *queue.Queue) bool { return sh.pressure.Blocks(q) }

// ApplyRoom implements queue.Gatekeepers.
func (sh *shard) ApplyRoom(q *queue.Queue) bool { return sh.room.Blocks(q) }
