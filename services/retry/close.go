package retry

import (
	"iter"
	"math"

	"github.com/waybill-mq/waybill/internal/shard/progress"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/shard/tombstone"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

var closeRPC = shardhost.CloseExecutionRequest[*delayQueue]()

var progressRPC = shardhost.ProgressRequest[*delayQueue](func(r *progress.Report, _ string, stored int64) { r.Delayed += stored })

// Tombstones returns the shard's set of closed executions. An execution is one run of a pipeline,
// with its own queues; once closed, it accepts no more messages.
func (s *delayQueue) Tombstones() *tombstone.Set { return &s.closed }

// Purge discards the delayed messages of all queues of an execution.
func (s *delayQueue) Purge(execution string) {
	for more := true; more; {
		var taken []*ledger.Entry
		taken, more = s.takeBatch(shardhost.AdminBatch{Execution: execution, Until: math.MaxUint64, Limit: batchSize})
		for _, e := range taken {
			s.discard(e, nil)
		}
	}
}

// KnownQueues lists the queues for which the shard keeps state outside its ledger (its durable
// message store). There are none.
func (s *delayQueue) KnownQueues() iter.Seq[string] { return func(func(string) bool) {} }

// DeleteQueue is called before an empty queue of a closed execution is deleted from the ledger. It
// reports whether the queue is unused and may be deleted, which is always the case here.
func (s *delayQueue) DeleteQueue(string) bool { return true }
