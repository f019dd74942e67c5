package shard

import (
	"slices"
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
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/staging"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// ParseStart uses the payload of each message as its once key.
func (fakeParser) ParseStart(execution string, q *clientwire.ExecutionStartRequest) (all []publish.Request, _ error) {
	for _, m := range q.Input {
		all = append(all, publish.Request{
			Message: message.Message{ID: uuid.New(), Body: m.Data}, OnceKey: string(m.Data), Route: &publish.Route{Queue: scope.ScopedName(execution, m.Route)},
		})
	}
	return all, nil
}

func startOrder(q clientwire.ExecutionStartRequest) wire.ExecutionRequest {
	q.Input = append(q.Input, protocol.StageMessage{Route: scope.Template(orders), Data: []byte("order")})
	return wire.ExecutionRequest{Execution: runID, Start: &q}
}

func (f *fixture) wantCode(q wire.ExecutionRequest, want protocol.Code) {
	f.t.Helper()
	if _, err := f.Executions().Handle(meshtest.Context(f.t), q); protocol.CodeOf(err) != want {
		f.t.Errorf("%+v: got %v, want the code %q", q, err, want)
	}
}

func (f *fixture) awaitRecords(want int) {
	f.t.Helper()
	meshtest.Eventually(f.t, "the other records are deleted", func() (ok bool) {
		f.run(func(sh *shard) { ok = len(slices.Collect(sh.ledger.Records())) == want })
		return ok
	})
}

func TestDeadline_SurvivesReopen(t *testing.T) {
	t.Parallel()
	f := newFixture(t, nil)
	f.wantState(startOrder(clientwire.ExecutionStartRequest{DeadlineMs: time.Hour.Milliseconds()}), protocol.ExecutionRunning)
	f.reopen()
	f.tickAfter(59 * time.Minute)
	f.wantState(getStatus, protocol.ExecutionRunning)
	f.tickAfter(61 * time.Minute)
	f.reopen()
	shardtest.Equal(t, "reason", f.wantState(cancelAndWait, protocol.ExecutionCancelled).Reason, protocol.EndDeadline)
}

func TestDeadline_SparesFailedExecution(t *testing.T) {
	t.Parallel()
	f := newFixture(t, nil)
	f.wantState(startOrder(clientwire.ExecutionStartRequest{DeadlineMs: time.Hour.Milliseconds()}), protocol.ExecutionRunning)
	f.run(func(sh *shard) { sh.executions.Meter.FailForQuota(runID, "no room") })
	f.tickAfter(2 * time.Hour)
	f.run(func(sh *shard) { sh.executions.Meter.ResumeAfterQuota(runID) })
	f.tickAfter(3 * time.Hour)
	shardtest.Equal(t, "deadline", f.wantState(getStatus, protocol.ExecutionRunning).Deadline, time.Time{})
}

func TestStart_StoresNothingBeyondLimit(t *testing.T) {
	t.Parallel()
	f := newFixture(t, nil)
	q := startOrder(*startOrder(clientwire.ExecutionStartRequest{}).Start)
	f.run(func(sh *shard) { sh.env.Limits.Limits.QueueMessages = 1 })
	f.wantCode(q, protocol.CodeQuotaExceeded)
	f.wantState(getStatus, "")
	f.run(func(sh *shard) {
		sh.env.Limits.Limits.QueueMessages = 2
		sh.env.Limits.Tracker.SetStorage(1)
	})
	f.wantCode(q, protocol.CodeQuotaExceeded)
	f.wantState(getStatus, "")
	f.env.Limits.Tracker.SetStorage(1 << 30)
	f.wantState(q, protocol.ExecutionRunning)
	f.run(func(sh *shard) { sh.env.Limits.Limits.QueueMessages = 1 })
	f.wantState(q, protocol.ExecutionRunning) // a repetition needs no room
}

func TestRetention_DeletesResultBeforeID(t *testing.T) {
	t.Parallel()
	f := newFixture(t, nil)
	start, getResult := startOrder(clientwire.ExecutionStartRequest{RetentionMs: time.Minute.Milliseconds()}), wire.ExecutionRequest{Execution: runID, Result: true}
	deliveries := f.subscribe(orders)
	f.wantState(start, protocol.ExecutionRunning)
	f.HandleOutcome(&nats.Msg{Subject: f.receive(deliveries).Reply, Data: []byte("42")})
	f.wantState(awaitEnd, protocol.ExecutionSucceeded)
	f.awaitRecords(2)
	shardtest.Equal(t, "result", string(f.wantState(getResult, protocol.ExecutionSucceeded).Result), "42")

	f.tickAfter(61 * time.Second)
	f.awaitRecords(0)
	f.wantCode(getResult, protocol.CodeNotFound)
	shardtest.Equal(t, "can rerun", f.wantState(start, protocol.ExecutionSucceeded).CanRerun, false)

	f.tickAfter(time.Hour)
	f.wantCode(wire.ExecutionRequest{Execution: runID, Close: new(clientwire.Ending)}, protocol.CodeNotFound)
	f.wantState(start, protocol.ExecutionRunning)
	shardtest.Equal(t, "input with the old once key", string(f.receive(deliveries).Data), "order")
}

func TestResult_IsCachedUntilRunIsReleased(t *testing.T) {
	t.Parallel()
	f := newFixture(t, nil)
	isCached := func(sh *shard) bool {
		return slices.ContainsFunc(sh.ledger.RecordsOf(runID, ledger.RecordOutput), func(e *ledger.Entry) bool { return sh.ledger.Message(e) != nil })
	}
	deliveries, atCommit := f.subscribe(orders), make(chan bool, 1)
	f.wantState(startOrder(clientwire.ExecutionStartRequest{}), protocol.ExecutionRunning)
	ack := &nats.Msg{Subject: f.receive(deliveries).Reply, Data: []byte("42")}
	f.run(func(sh *shard) {
		sh.outcomes.Handle(ack)
		_ = stores.AfterCommit(sh.ledger, func() { atCommit <- isCached(sh) }) // it writes no value that could be too large
	})
	getResult := awaitEnd
	getResult.Result = true
	shardtest.Equal(t, "result", string(f.wantState(getResult, protocol.ExecutionSucceeded).Result), "42")
	shardtest.Equal(t, "cached at its commit", <-atCommit, true)
	meshtest.Eventually(t, "the result leaves the cache", func() (ok bool) {
		f.run(func(sh *shard) { ok = !isCached(sh) })
		return ok
	})
	shardtest.Equal(t, "result from the log", string(f.wantState(getResult, protocol.ExecutionSucceeded).Result), "42")
}

func TestRetention_EvictsOnlyOwnOldest(t *testing.T) {
	t.Parallel()
	f := newFixture(t, nil)
	f.run(func(sh *shard) { sh.executions.Quota = storageQuota(8 * 350_000) }) // the room holds two inputs
	ids := []string{"b1", "a1", "a2", "a3", "a4"}
	for _, id := range ids {
		input := []protocol.StageMessage{{Route: "r", Data: make([]byte, 100_000)}}
		f.wantCode(wire.ExecutionRequest{Execution: id, User: id[:1], Start: &clientwire.ExecutionStartRequest{Input: input}}, "")
		f.wantCode(wire.ExecutionRequest{Execution: id, Cancel: true, WaitMs: awaitEnd.WaitMs}, "")
	}
	f.awaitRecords(3)
	f.reopen()
	for _, id := range ids {
		got, err := f.Executions().Handle(meshtest.Context(t), wire.ExecutionRequest{Execution: id, Input: true})
		f.must(err)
		shardtest.Equal(t, "input of "+id+" is kept", len(got.Input) > 0, id != "a1" && id != "a2")
	}
}

func TestOnceKey_OutlastsDedupWindowAndChargesUser(t *testing.T) {
	t.Parallel()
	f, start := newFixture(t, nil), startOrder(clientwire.ExecutionStartRequest{})
	start.User = "alice"
	f.wantState(start, protocol.ExecutionRunning)
	f.reopen()
	f.tickAfter(100 * protocol.DedupWindow)
	f.run(func(sh *shard) {
		shardtest.Equal(t, "has the key", sh.onceKeys.Has(orders, "order"), true)
		e := sh.ledger.RecordsOf(runID, ledger.RecordOnce)[0]
		shardtest.Equal(t, "owner", e.Publisher(), message.PublisherHash("alice"))
		meta := message.Meta{Queue: orders, RecordKind: uint8(ledger.RecordOnce), Owner: e.Publisher()}
		if size, err := sh.ledger.CheckAccept(&message.Message{ID: e.ID, Body: e.ID[:]}, []message.Meta{meta}, nil); err != nil || size > staging.OnceKeySize(orders) {
			t.Errorf("got a record of %d bytes and %v, want at most %d", size, err, staging.OnceKeySize(orders))
		}
	})
}

func TestDeadline_SparesExecutionThatOnlyAwaitsItsOutcome(t *testing.T) {
	t.Parallel()
	f := newFixture(t, nil)
	deliveries := f.subscribe(orders)
	f.wantState(startOrder(clientwire.ExecutionStartRequest{DeadlineMs: time.Hour.Milliseconds()}), protocol.ExecutionRunning)
	f.run(func(sh *shard) { sh.ledger.Count(orders, ledger.HandoversSent, 1) }) // the outcome now needs the absent retry service
	f.acknowledge(f.receive(deliveries))
	f.tickAfter(2 * time.Hour)
	f.wantState(getStatus, protocol.ExecutionRunning)
}

// storageQuota is the fixed storage quota of a shard, in bytes.
type storageQuota int64

func (q storageQuota) ShardQuota() wire.Usage { return wire.Usage{Storage: int64(q)} }

func (q storageQuota) RecentRoom() wire.Usage { return q.ShardQuota() }
