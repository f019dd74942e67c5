package retry

import (
	"math"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

var holdingsRPC = shardhost.HoldingsRequest((*delayQueue).purge, func(*ledger.Queue, int64) int64 { return 0 })

// purge discards the delayed messages of all queues of an execution.
func (s *delayQueue) purge(execution string, _ int64) {
	for more := true; more; {
		var taken []*ledger.Entry
		taken, more = s.takeBatch(shardhost.AdminBatch{Execution: execution, Until: math.MaxUint64, Limit: batchSize})
		for _, e := range taken {
			s.discard(e, nil)
		}
	}
}
