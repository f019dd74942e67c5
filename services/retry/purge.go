package retry

import (
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

var holdingsRPC = shardhost.HoldingsRequest((*delayQueue).purge, func(*ledger.Queue, int64) int64 { return 0 }, func(*delayQueue, string) bool { return false })

// purge discards a batch of an execution's delayed messages.
func (s *delayQueue) purge(execution string, _ int64) (hasMore bool) {
	room := shardhost.StepSize
	for e := range shardhost.EntriesInScope(s.ledger, "", execution) {
		if room == 0 {
			return true
		}
		if s.take(e) {
			s.discard(e, nil)
			room--
		}
	}
	return false
}
