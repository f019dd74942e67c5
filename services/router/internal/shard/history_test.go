package shard

import (
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/delivery/result"
	"github.com/waybill-mq/waybill/services/router/internal/execution"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// newHistoryFixture returns a shard of a finalized mesh that has no room for summaries and results.
func newHistoryFixture(t *testing.T) *fixture {
	t.Helper()
	f := newFixture(t, nil)
	f.gate = format.NewGate(format.Current())
	f.gate.Set(format.Newest)
	f.configure = func(env *Env) { env.SummaryBytes = 1 }
	f.reopen()
	return f
}

func (f *fixture) awaitHistory(want int) {
	f.t.Helper()
	meshtest.Eventually(f.t, "the history has "+strconv.Itoa(want)+" items", func() (ok bool) {
		f.must(f.Commit(meshtest.Context(f.t), func() error {
			ok = f.shard.history.Len() == want
			return nil
		}))
		return ok
	})
}

func signalOf(value string) wire.ExecutionRequest {
	return wire.ExecutionRequest{Execution: runID, Signal: &clientwire.ExecutionSignalRequest{Name: "go", Value: []byte(value)}, RequestID: nats.NewInbox()}
}

// finishRun runs the test's execution with a signal and the result "paid".
func (f *fixture) finishRun() protocol.ExecutionStatus {
	f.t.Helper()
	f.wantState(startOrder(clientwire.ExecutionStartRequest{}), protocol.ExecutionRunning)
	f.wantState(signalOf("1"), protocol.ExecutionRunning)
	w, deliveries := &workers.Worker{ID: "w", Name: "w"}, f.newInbox()
	f.SyncConsumers(w, "", []wire.Subscription{{ID: "s", Worker: "w", Queue: orders, Deliver: deliveries.Subject, Concurrency: 1, TimeoutMs: longTimeout.Milliseconds()}})
	f.HandleOutcome(&nats.Msg{Subject: f.receive(deliveries).Reply, Data: []byte("paid")})
	status := f.wantState(awaitEnd, protocol.ExecutionSucceeded)
	f.SyncConsumers(w, "", nil)
	return status
}

// archiveRun calls finishRun, and waits until the execution is in the history.
func (f *fixture) archiveRun() protocol.ExecutionStatus {
	f.t.Helper()
	status := f.finishRun()
	f.awaitHistory(1)
	f.awaitRecords(0)
	return status
}

func TestHistory_ServesRequestsLikeTheLedger(t *testing.T) {
	t.Parallel()
	f := newHistoryFixture(t)
	want := f.archiveRun()
	for range 2 {
		shardtest.Equal(t, "status", fmt.Sprint(f.wantState(getStatus, protocol.ExecutionSucceeded)), fmt.Sprint(want))
		shardtest.Equal(t, "result", string(f.wantState(wire.ExecutionRequest{Result: true}, protocol.ExecutionSucceeded).Result), "paid")
		shardtest.Equal(t, "input", string(f.wantState(wire.ExecutionRequest{Input: true}, protocol.ExecutionSucceeded).Input[0].Data), "order")
		stored, err := f.Executions().StoredStart(meshtest.Context(t), wire.ExecutionRequest{Execution: runID})
		f.must(err)
		shardtest.Equal(t, "input of a rerun", string(stored.Input[0].Data), "order")

		page, err := execution.List(meshtest.Context(t), []*execution.Table{f.Executions()}, &wire.ExecutionsRequest{})
		f.must(err)
		row := want
		row.Routes = nil
		shardtest.Equal(t, "listing", fmt.Sprint(page.Executions), fmt.Sprint([]protocol.ExecutionStatus{row}))

		f.wantState(startOrder(clientwire.ExecutionStartRequest{}), protocol.ExecutionSucceeded)
		f.wantState(wire.ExecutionRequest{Close: &clientwire.Ending{}}, protocol.ExecutionSucceeded)
		shardtest.Equal(t, "repeated signal", f.wantState(signalOf("1"), protocol.ExecutionSucceeded).IsDuplicate, true)
		f.wantCode(signalOf("2"), protocol.CodeConflict)
		f.wantCode(startOrder(clientwire.ExecutionStartRequest{DeadlineMs: 1}), protocol.CodeConflict)
		f.wantCode(wire.ExecutionRequest{Execution: runID, Cancel: true}, protocol.CodeConflict)
		f.wantCode(wire.ExecutionRequest{Execution: runID, Skip: []protocol.MessageID{{1}}}, protocol.CodeConflict)
		f.wantClosed()
		f.run(func(sh *shard) {
			other := &wire.User{Name: "till", Restrictions: wire.Restrictions{Applications: []string{"till"}}}
			shardtest.Equal(t, "another application", protocol.CodeOf(sh.executions.CheckOwner(runID, other)), protocol.CodeForbidden)
		})
		f.reopen()
	}
}

func TestHistory_StartsOnlyAfterFinalizing(t *testing.T) {
	t.Parallel()
	f := newHistoryFixture(t)
	f.gate.Set(format.Oldest)
	f.wantState(cancelAndWait, protocol.ExecutionCancelled)
	f.reopen()
	f.tickAfter(time.Second)
	f.awaitHistory(0)
	if record, err := layout.Read(meshtest.Context(t), f.conn); err != nil || record.Services["router"].History {
		t.Fatalf("got %+v and %v, want a mesh without the history's stream", record, err)
	}
	f.gate.Set(format.Newest)
	f.awaitHistory(1)
	f.wantState(getStatus, protocol.ExecutionCancelled)
}

func TestHistory_ExpiryFreesIDOfSubscribedExecution(t *testing.T) {
	t.Parallel()
	f := newHistoryFixture(t)
	f.archiveRun()
	deliveries := f.subscribe(orders)
	f.tickAfter(23 * time.Hour)
	f.wantClosed()
	f.tickAfter(25 * time.Hour)
	f.awaitHistory(0)
	f.wantState(getStatus, "")
	id, _ := f.publish(orders, "new")
	wantDelivery(t, f.receive(deliveries), id, "new")
}

func TestPrune_DeletesResultAtOnceButKeepsID(t *testing.T) {
	t.Parallel()
	for name, summaryBytes := range map[string]int64{"in the history": 1, "in the ledger": 1 << 20} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newHistoryFixture(t)
			f.run(func(sh *shard) { sh.env.SummaryBytes, sh.executions.SummaryBytes = summaryBytes, summaryBytes })
			f.wantState(cancelAndWait, protocol.ExecutionCancelled)
			if summaryBytes == 1 {
				f.awaitHistory(1)
			}
			for _, c := range []struct {
				request wire.PruneRequest
				want    int64
			}{{wire.PruneRequest{OlderThanMs: time.Hour.Milliseconds()}, 0}, {wire.PruneRequest{Applications: []string{"till"}}, 0}, {wire.PruneRequest{}, 1}} {
				got, err := f.Prune(meshtest.Context(t), c.request)
				f.must(err)
				shardtest.Equal(t, fmt.Sprintf("%+v", c.request), got, wire.PruneReply{Executions: c.want})
			}
			f.tickAfter(execution.MinRetention / 2)
			shardtest.Equal(t, "kept until", f.wantState(getStatus, protocol.ExecutionCancelled).KeptUntil, time.Time{})
			f.wantClosed()
			f.tickAfter(2 * execution.MinRetention)
			f.awaitHistory(0)
			f.wantState(getStatus, "")
		})
	}
}

func TestPrune_FreesIDOfOldRunInTheLedger(t *testing.T) {
	t.Parallel()
	for name, restarts := range map[string]bool{"same owner": false, "next owner": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newHistoryFixture(t)
			f.configure = func(env *Env) { env.SummaryBytes = 1 << 20 }
			f.reopen()
			f.finishRun()
			got, err := f.Prune(meshtest.Context(t), wire.PruneRequest{})
			f.must(err)
			shardtest.Equal(t, "pruned", got, wire.PruneReply{Executions: 1})
			if restarts {
				f.reopen()
			}
			f.wantState(getStatus, protocol.ExecutionSucceeded)
			f.tickAfter(execution.MinRetention)
			f.wantState(getStatus, "")
		})
	}
}

func TestRetention_FreesIDOnceTheResultIsDeleted(t *testing.T) {
	t.Parallel()
	f := newFixture(t, nil)
	f.finishRun()
	f.tickAfter(24 * time.Hour)
	f.awaitRecords(0)
	f.tickAfter(24*time.Hour + time.Second)
	f.wantState(getStatus, "")
}

func TestList_MergesActiveAndArchivedExecutions(t *testing.T) {
	t.Parallel()
	f := newHistoryFixture(t)
	f.publish(orders, "order")
	for _, id := range []string{"z", "a", "b"} {
		f.wantCode(wire.ExecutionRequest{Execution: id, Cancel: true, WaitMs: awaitEnd.WaitMs}, "")
	}
	f.awaitHistory(3)
	for _, isNewest := range []bool{false, true} {
		var ids, keys []string
		for q, hasMore := (wire.ExecutionsRequest{Newest: isNewest, Limit: 3}), true; hasMore; {
			page, err := execution.List(meshtest.Context(t), []*execution.Table{f.Executions()}, &q)
			f.must(err)
			for _, s := range page.Executions {
				q.After = q.SortKey(s.Execution, s.StartedAt)
				ids, keys = append(ids, s.Execution+" "+string(s.State)), append(keys, q.After)
			}
			hasMore = page.More
		}
		slices.Sort(ids)
		if !slices.IsSorted(keys) || !slices.Equal(ids, []string{"a cancelled", "b cancelled", runID + " open", "z cancelled"}) {
			t.Errorf("newest %t: got %v with the keys %v, want all four in order", isNewest, ids, keys)
		}
	}
	_, err := execution.List(meshtest.Context(t), nil, &wire.ExecutionsRequest{Newest: true, After: "run"})
	shardtest.Equal(t, "invalid cursor", protocol.CodeOf(err), protocol.CodeInvalidArgs)
}

const resultQueue = "/jobs/reports"

// storeResults stores n results of resultQueue, whose ids and bodies count from first.
func (f *fixture) storeResults(first, n byte, state ledger.Counter) {
	f.t.Helper()
	f.must(f.Commit(meshtest.Context(f.t), func() (err error) {
		now := f.shard.clock.Wall
		for i := first; i < first+n && err == nil; i++ {
			m := &message.Message{ID: protocol.MessageID{i}, PublishedAt: now, Body: []byte{i}}
			err = f.shard.ledger.StoreResult(m, message.Meta{Queue: resultQueue, FinalState: uint8(state), Due: now + int64(time.Hour)})
		}
		return err
	}))
}

func TestHistory_KeepsSuccessesOfMessages(t *testing.T) {
	t.Parallel()
	f := newHistoryFixture(t)
	f.storeResults(1, 1, ledger.Discarded)
	f.storeResults(2, 20, ledger.Acknowledged)
	f.tickAfter(2 * time.Second)
	f.awaitHistory(20)
	f.storeResults(2, 1, ledger.Discarded) // a success is final
	f.reopen()
	for id, want := range map[byte]string{1: "cancelled []", 2: "succeeded [2]", 21: "succeeded [21]"} {
		s, err := f.Finder().Status(meshtest.Context(t), result.Request{Queue: resultQueue, MessageID: protocol.MessageID{id}})
		f.must(err)
		shardtest.Equal(t, "status", fmt.Sprintf("%s %d", s.State, s.Result), want)
	}
	for olderThan, want := range []int64{0, 21} {
		got, err := f.Prune(meshtest.Context(t), wire.PruneRequest{OlderThanMs: int64(1-olderThan) * time.Minute.Milliseconds()})
		f.must(err)
		shardtest.Equal(t, "pruned", got, wire.PruneReply{Results: want})
	}
}

func TestHistory_CountsTowardResultMaxBytes(t *testing.T) {
	t.Parallel()
	f := newHistoryFixture(t)
	f.storeResults(1, 20, ledger.Acknowledged)
	f.tickAfter(2 * time.Second)
	f.awaitHistory(20)
	f.run(func(sh *shard) {
		q := sh.queues.GetOrCreate(resultQueue)
		q.Policy = new(*q.Policy)
		q.Policy.ResultTTLMs, q.Policy.ResultMaxBytes = time.Hour.Milliseconds(), 2*clientwire.ResultOverhead
	})
	f.storeResults(21, 1, ledger.Acknowledged)
	f.awaitHistory(0)
	f.run(func(sh *shard) { shardtest.Equal(t, "newest results", len(slices.Collect(sh.ledger.Results())), 1) })
}
