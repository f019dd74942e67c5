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
		if l, isIndexed := e.OwnerState().(*deadLetter); isIndexed && !l.removed && cmp.Or(d.runOf(e), run) == run {
			d.remove(l)
			d.discard(e, nil)
			room--
		}
	}
	return false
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
