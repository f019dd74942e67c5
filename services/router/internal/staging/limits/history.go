package limits

import (
	"sync/atomic"

	"github.com/waybill-mq/waybill/internal/wire"
)

// historyUsage is the usage of the finished executions and results in a router's shards.
type historyUsage struct{ memory, storage atomic.Int64 }

// SetHistory replaces *reported, the usage of one shard's finished executions and results, for the gauge history_quota_ratio.
func (e *Enforcer) SetHistory(reported *wire.Usage, usage wire.Usage) {
	if usage != *reported {
		e.history.memory.Add(usage.Memory - reported.Memory)
		e.history.storage.Add(usage.Storage - reported.Storage)
		*reported = usage
	}
}
