package retry

import (
	"math"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

var holdingsRPC = shardhost.HoldingsRequest((*delayQueue).purge)

// purge discards the delayed messages of all queues of an execution.
func (s *delayQueue) purge(execution string) {
	for more := true; more; {
		var taken []*ledger.Entry
		taken, more = s.takeBatch(shardhost.AdminBatch{Execution: execution, Until: math.MaxUint64, Limit: batchSize})
		for _, e := range taken {
			s.discard(e, nil)
		}
	}
}
