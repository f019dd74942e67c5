package shard

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/staging/limits"
)

var (
	closeAndAwaitEnd = wire.ExecutionRequest{Close: new(clientwire.Ending), WaitMs: awaitEnd.WaitMs}
	skipAndAwaitEnd  = wire.ExecutionRequest{SkipAll: true, WaitMs: awaitEnd.WaitMs}
)

// purgeNew stores n members of a join, and purges them.
func (f *fixture) purgeNew(n int, join uint64) {
	f.t.Helper()
	f.must(f.Commit(meshtest.Context(f.t), func() (err error) {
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
		f := newFixture(t, nil)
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

func TestFailedExecution_IsSummarizedWhenItExpires(t *testing.T) {
	t.Parallel()
	f := newFixture(t, nil)
	f.purgeNew(1, 0)
	cause := f.wantState(closeAndAwaitEnd, protocol.ExecutionFailed).Cause
	f.tickAfter(6 * 24 * time.Hour)
	shardtest.Equal(t, "is resumable", !f.wantState(getStatus, protocol.ExecutionFailed).ResumableUntil.IsZero(), true)
	f.tickAfter(8 * 24 * time.Hour)
	f.awaitRecords(0)
	summary := f.wantState(getStatus, protocol.ExecutionFailed)
	shardtest.Equal(t, "cause in the summary", summary.Cause, cause)
	shardtest.Equal(t, "is resumable after its expiry", !summary.ResumableUntil.IsZero(), false)
	f.wantCode(wire.ExecutionRequest{Execution: runID, SkipAll: true}, protocol.CodeConflict)
}

// holdDeadLetter simulates a DLQ shard with one dead letter of the given size. The result gets a message for each purge.
func (f *fixture) holdDeadLetter(size int64) (purges *nats.Subscription) {
	f.t.Helper()
	purges = f.newInbox()
	for _, shard := range []string{"retry-00", "dlq-00"} {
		var held wire.HoldingsReply
		if shard == "dlq-00" {
			held = wire.HoldingsReply{Bytes: size, Routes: map[string]wire.Holding{scope.Template(orders): {Stored: 1}}}
		}
		_, err := f.conn.Subscribe(wire.OwnerSubject(shard, wire.VerbHoldings), func(m *nats.Msg) {
			var q wire.HoldingsRequest
			if json.Unmarshal(m.Data, &q) == nil && q.Purge {
				_ = f.conn.Publish(purges.Subject, nil) // the test waits for it
			}
			if reply, err := json.Marshal(held); err == nil {
				_ = m.Respond(reply) // the shard repeats its request
			}
		})
		f.must(err)
	}
	f.must(f.conn.Flush())
	return purges
}

func TestSkippedDeadLetters_AreEvictedBeforeSummaryAfterReopen(t *testing.T) {
	t.Parallel()
	const room = 10_000
	for size, isKept := range map[int64]bool{room / 2: true, room: false} {
		f := newSecuredFixture(t, limits.Limits{StorageBytes: 3 * 8 * room})
		purges := f.holdDeadLetter(size)
		findServices := func(sh *shard) {
			sh.env.HandoverTargets.retry.Store(1)
			sh.env.HandoverTargets.dlq.Store(1)
		}
		f.run(findServices)
		f.purgeNew(1, 0)
		f.run(func(sh *shard) { // after a handover, the shard queries the DLQ shard
			sh.ledger.Count(orders, ledger.HandoversSent, 1)
			sh.ledger.Count(orders, ledger.HandoversReceived, 1)
		})
		f.wantState(closeAndAwaitEnd, protocol.ExecutionFailed)
		f.wantState(skipAndAwaitEnd, protocol.ExecutionSucceeded)
		f.reopen()
		f.run(findServices)
		f.tickAfter(time.Hour)
		shardtest.Equal(t, "is kept", !f.wantState(getStatus, protocol.ExecutionSucceeded).KeptUntil.IsZero(), true)
		if !isKept {
			f.receive(purges)
		}
	}
}

func TestLostMessage_FailsExecution(t *testing.T) {
	t.Parallel()
	f := newFixture(t, nil)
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

// handOver stores m and hands it to the retry service. It returns the state with which m would return.
func (f *fixture) handOver(m message.Message) message.Meta {
	f.t.Helper()
	sh, meta := f.shard, message.Meta{Queue: orders, Attempt: 1}
	f.must(f.Commit(meshtest.Context(f.t), func() error { return sh.ledger.Accept(&m, []message.Meta{meta}, nil, nil) }))
	f.must(f.Commit(meshtest.Context(f.t), func() error {
		for _, e := range sh.ledger.Find(orders, m.ID) {
			if !e.IsLeaving() {
				sh.backlog.Unlink(e)
				sh.MarkLeaving(e)
				sh.ledger.Decide(e, "retry-00", meta, nil)
			}
		}
		meta.SetRun(sh.executions.RunOf(orders).Started)
		return nil
	}))
	return meta
}

// takeBack stores m as if the retry service had returned it.
func (f *fixture) takeBack(m message.Message, meta message.Meta) {
	f.t.Helper()
	f.must(f.Commit(meshtest.Context(f.t), func() error {
		if err := f.shard.Incoming(&m, &meta); err != nil {
			return err
		}
		return f.shard.ledger.Accept(&m, []message.Meta{meta}, nil, nil)
	}))
}

// Storage damage in the retry or dlq service can bring back a message that has already returned.
func TestReturn_SecondCopyOfMemberIsSkipped(t *testing.T) {
	t.Parallel()
	f := newFixture(t, nil)
	m := message.Message{ID: uuid.New(), Membership: message.Membership{Join: message.OutermostJoin}}
	meta := f.handOver(m)
	f.takeBack(m, meta)
	f.run(func(sh *shard) {
		shardtest.Equal(t, "error", sh.Incoming(&m, &meta), nil)
		shardtest.Equal(t, "membership", m.Membership, message.Membership{})
		shardtest.Equal(t, "is skipped", sh.items.IsSkipped(orders, m.ID, meta.Run()), true)
	})
}

// A publisher can choose a message id, and repeat it after the deduplication window.
func TestReturn_EndsAbsenceOfEachMessageWithOneID(t *testing.T) {
	t.Parallel()
	f, m := newFixture(t, nil), message.Message{ID: uuid.New()}
	for _, meta := range []message.Meta{f.handOver(m), f.handOver(m), f.handOver(m)} {
		f.takeBack(m, meta)
	}
	f.run(func(sh *shard) { shardtest.Equal(t, "absent items", sh.items.Counts(orders).Absent, 0) })
}
