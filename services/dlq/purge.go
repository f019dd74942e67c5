package dlq

import (
	"cmp"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

var holdingsRPC = shardhost.HoldingsRequest((*dlqShard).purge, countLeftovers, func(d *dlqShard, execution string) bool {
	return d.redrives.covers(execution, d.ledger.QueuesOf(execution))
})

// purge drops a batch of an execution's dead letters, except those of earlier runs with its id.
func (d *dlqShard) purge(execution string, run int64) (hasMore bool) {
	room := shardhost.StepSize
	for e := range shardhost.EntriesInScope(d.ledger, "", execution) {
		if room == 0 {
			return true
		}
		if l := letterOf(e); !l.isRemoved() && cmp.Or(d.runOf(e), run) == run {
			d.remove(l)
			d.ledger.Settle(e, ledger.Discarded, nil)
			room--
		}
	}
	return false
}
