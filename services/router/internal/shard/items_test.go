package shard

import (
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

var (
	closeAndAwaitEnd = wire.ExecutionRequest{Close: true, WaitMs: awaitEnd.WaitMs}
	skipAndAwaitEnd  = wire.ExecutionRequest{SkipAll: true, WaitMs: awaitEnd.WaitMs}
)

// purgeNew stores n members of a join, and purges them.
func (f *fixture) purgeNew(n int, join uint64) {
	f.t.Helper()
	f.must(f.commit(meshtest.Context(f.t), func() (err error) {
		for i := 0; i < n && err == nil; i++ {
			m := &message.Message{ID: uuid.New(), Membership: message.Membership{Join: join}}
			err = f.shard.ledger.Accept(m, []message.Meta{{Queue: orders, Attempt: 1}}, nil, nil)
		}
		return err
	}))
	_, err := f.shard.controls.Purger.Purge(meshtest.Context(f.t), wire.QueuePurgeRequest{Queue: orders})
	f.must(err)
}

func TestPurge_KeepsCountOfFailedItems(t *testing.T) {
	t.Parallel()
	const n = 5000
	for join, maxRecords := range map[uint64]int{0: 1300, message.OutermostJoin: n} {
		f := newFinalizedFixture(t)
		f.purgeNew(n, join)
		f.wantState(closeAndAwaitEnd, protocol.ExecutionFailed)
		f.reopen()
		shardtest.Equal(t, "failed items", f.wantState(awaitEnd, protocol.ExecutionFailed).Failed, n)
		f.run(func(sh *shard) {
			if got := len(sh.ledger.RecordsOf(runID, ledger.RecordFailure)); got > maxRecords {
				t.Errorf("got %d records, want at most %d", got, maxRecords)
			}
		})
		shardtest.Equal(t, "skipped items", f.wantState(skipAndAwaitEnd, protocol.ExecutionSucceeded).Skipped, n)
		f.awaitRecords(0)
	}
}

func TestFailedExecution_IsSummarizedAfterRetention(t *testing.T) {
	t.Parallel()
	f := newFinalizedFixture(t)
	f.purgeNew(1, 0)
	cause := f.wantState(closeAndAwaitEnd, protocol.ExecutionFailed).Cause
	f.tickAfter(25 * time.Hour)
	f.awaitRecords(0)
	shardtest.Equal(t, "cause in the summary", f.wantState(getStatus, protocol.ExecutionFailed).Cause, cause)
	f.wantCode(wire.ExecutionRequest{Execution: runID, SkipAll: true}, protocol.CodeConflict)
}

func TestVanishedMessage_FailsExecution(t *testing.T) {
	t.Parallel()
	f := newFinalizedFixture(t)
	f.publish(orders, "order")
	f.acknowledge(f.receive(f.subscribe(orders)))
	f.run(func(sh *shard) { sh.ledger.Count(orders, ledger.Published, 2) }) // as if their commits were unreadable
	f.reopen()
	f.reopen()
	got := f.wantState(closeAndAwaitEnd, protocol.ExecutionFailed)
	if got.Failed != 2 || got.Failures[0].Kind != protocol.FailureLost {
		t.Errorf("got %+v, want two lost items", got)
	}
	f.wantState(skipAndAwaitEnd, protocol.ExecutionSucceeded)
}
