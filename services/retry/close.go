package retry

import (
	"iter"
	"math"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/shardhost"
	"github.com/waybill-mq/waybill/internal/tombstone"
)

var closeRPC = shardhost.CloseExecutionRequest[*delayQueue]()

// Tombstones returns the shard's set of closed executions.
func (s *delayQueue) Tombstones() *tombstone.Set { return &s.closed }

// Purge drops the delayed messages of an execution.
func (s *delayQueue) Purge(execution string) {
	for more := true; more; {
		var taken []*ledger.Entry
		taken, more = s.takeBatch(shardhost.AdminBatch{Execution: execution, Until: math.MaxUint64, Limit: batchSize})
		for _, e := range taken {
			s.discard(e, nil)
		}
	}
}

// KnownQueues yields no queues, because the shard tracks only queues that are in its ledger.
func (s *delayQueue) KnownQueues() iter.Seq[string] { return func(func(string) bool) {} }

// DeleteQueue always reports true. The shard stores its per-queue state in the ledger's queue, so
// it has nothing else to delete.
func (s *delayQueue) DeleteQueue(string) bool { return true }
