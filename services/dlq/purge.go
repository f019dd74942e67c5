package dlq

import (
	"cmp"
	"slices"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

var holdingsRPC = shardhost.HoldingsRequest((*dlqShard).purge, countLeftovers)

// purge drops the dead letters of an execution, except those of earlier runs with its id.
func (d *dlqShard) purge(execution string, run int64) {
	for _, q := range d.ledger.QueuesOf(execution) {
		for _, l := range slices.Clone(stateOf(q).index.items) {
			if !l.removed && cmp.Or(d.runOf(l.entry), run) == run {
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
