package dlq

import (
	"slices"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

var holdingsRPC = shardhost.HoldingsRequest((*dlqShard).purge)

// purge drops the dead letters of an execution.
func (d *dlqShard) purge(execution string) {
	for _, q := range d.ledger.QueuesOf(execution) {
		for _, l := range slices.Clone(stateOf(q).index.items) {
			if !l.removed {
				d.remove(l)
				d.discard(l.entry, nil)
			}
		}
	}
}

// discard adds the permanent deletion of a dead letter to the next ledger commit and reports
// whether it was added.
func (d *dlqShard) discard(e *ledger.Entry, tag any) bool {
	if !d.ledger.Settle(e, ledger.Discarded, tag) {
		return false
	}
	d.pendingRemoval[e.ID]++
	return true
}
