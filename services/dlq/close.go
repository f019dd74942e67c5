package dlq

import (
	"iter"
	"slices"

	"github.com/waybill-mq/waybill/internal/shard/progress"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/shard/tombstone"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

var closeRPC = shardhost.CloseExecutionRequest[*dlqShard]()

var progressRPC = shardhost.ProgressRequest[*dlqShard]((*progress.Report).AddDead)

// Tombstones returns the shard's set of closed executions.
func (d *dlqShard) Tombstones() *tombstone.Set { return &d.closed }

// Purge drops the dead letters of an execution.
func (d *dlqShard) Purge(execution string) {
	for q := range d.ledger.Queues() {
		if tombstone.ExecutionOf(q.Name) != execution {
			continue
		}
		for _, l := range slices.Clone(stateOf(q).index.items) {
			if !l.removed {
				d.remove(l)
				d.discard(l.entry, nil)
			}
		}
	}
}

// KnownQueues yields no queues, because the shard tracks only queues that are in its ledger.
func (d *dlqShard) KnownQueues() iter.Seq[string] { return func(func(string) bool) {} }

// DeleteQueue is called before an empty queue of a closed execution is deleted from the ledger. It
// reports whether the queue is unused and may be deleted, which is always the case here.
func (d *dlqShard) DeleteQueue(string) bool { return true }

// discard adds the permanent deletion of a dead letter to the next ledger commit and reports
// whether it was added.
func (d *dlqShard) discard(e *ledger.Entry, tag any) bool {
	if !d.ledger.Settle(e, ledger.Discarded, tag) {
		return false
	}
	d.pendingRemoval[e.ID]++
	return true
}
