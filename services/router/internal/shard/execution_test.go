package shard

import (
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// wantState applies q to the test's execution and checks its state, which is empty for an unknown execution.
func (f *fixture) wantState(q wire.ExecutionRequest, want protocol.ExecutionState) protocol.ExecutionStatus {
	f.t.Helper()
	q.Execution = runID
	got, err := f.Executions().Handle(meshtest.Context(f.t), q)
	if got.State != want || err != nil && protocol.CodeOf(err) != protocol.CodeNotFound {
		f.t.Fatalf("got %+v and %v, want the state %q", got, err, want)
	}
	return got
}

func (f *fixture) wantClosed() {
	f.t.Helper()
	if _, reply := f.publish(orders, "late"); !strings.Contains(reply, string(protocol.CodeExecutionClosed)) {
		f.t.Errorf("publish: got %s, want %s", reply, protocol.CodeExecutionClosed)
	}
}

// tickAfter runs the shard's timers as if d had passed.
func (f *fixture) tickAfter(d time.Duration) {
	f.t.Helper()
	f.run(func(sh *shard) { sh.Tick(time.Now().Add(d)) })
}

// receiveRecovered subscribes to a queue of a reopened shard, ends the recovery, and returns the first delivery.
func (f *fixture) receiveRecovered(queue string) *nats.Msg {
	f.t.Helper()
	deliveries := f.subscribe(queue)
	f.RegistryLoaded()
	f.tickAfter(clientwire.KeepaliveTimeout)
	return f.receive(deliveries)
}

var (
	getStatus     = wire.ExecutionRequest{}
	awaitEnd      = wire.ExecutionRequest{WaitMs: meshtest.Timeout.Milliseconds()}
	cancelAndWait = wire.ExecutionRequest{Cancel: true, WaitMs: awaitEnd.WaitMs}
)

func TestExecution_FreesUnusedRoutesWhileOpen(t *testing.T) {
	t.Parallel()
	f, w := newFixture(t, nil), &workers.Worker{ID: "w", Name: "w"}
	f.publish(orders, "order")
	for _, route := range []string{"a", "b", "c"} {
		f.SyncConsumers(w, "", []wire.Subscription{{ID: "s", Worker: "w", Queue: scope.ScopedName(runID, route)}})
	}
	f.run(func(sh *shard) { shardtest.Equal(t, "queues", len(sh.executions.QueuesOf(runID)), 2) })
}

func closeWithFinal(execution, route string, data []byte) wire.ExecutionRequest {
	return wire.ExecutionRequest{Execution: execution, Close: &clientwire.Ending{Final: &protocol.StageMessage{Route: route, Data: data}}}
}

func TestExecution_SurvivesReopenInEachState(t *testing.T) {
	t.Parallel()
	f := newFixture(t, nil)
	report := scope.ScopedName(runID, "report")
	f.publish(orders, "order")
	started := f.wantState(getStatus, protocol.ExecutionOpen).StartedAt
	f.reopen()
	f.wantState(getStatus, protocol.ExecutionOpen)

	closeRun := closeWithFinal(runID, "report", []byte("done"))
	f.wantState(closeRun, protocol.ExecutionRunning)
	f.reopen()
	f.wantClosed()

	f.acknowledge(f.receiveRecovered(orders))
	meshtest.Eventually(t, "the final stage is released", func() bool { return f.wantState(closeRun, protocol.ExecutionRunning).Published == 2 })
	f.reopen()
	f.wantCounts("with the final stage", report, counts{ready: 1, published: 1})

	f.acknowledge(f.receiveRecovered(report))
	f.wantState(awaitEnd, protocol.ExecutionSucceeded)
	f.reopen()
	f.wantClosed()
	summary := f.wantState(closeRun, protocol.ExecutionSucceeded)
	shardtest.Equal(t, "start", summary.StartedAt, started)
	shardtest.Equal(t, "counts", summary.ExecutionCounts, protocol.ExecutionCounts{Published: 2, Acknowledged: 2})
}

func TestCancel_DiscardsOnlyItsExecution(t *testing.T) {
	t.Parallel()
	f := newFixture(t, nil)
	other := scope.ScopedName("run2", "orders")
	f.publish(orders, "in flight")
	f.publish(orders, "ready")
	f.publish(other, "kept")
	f.receive(f.subscribe(orders))
	for _, q := range []wire.ExecutionRequest{cancelAndWait, getStatus} {
		got := f.wantState(q, protocol.ExecutionCancelled)
		shardtest.Equal(t, "deletion pending", got.DeletionPending, false)
		shardtest.Equal(t, "counts", got.ExecutionCounts, protocol.ExecutionCounts{Published: 2, Discarded: 2})
		f.wantClosed()
		f.wantCounts("after the cancellation", other, counts{ready: 1, published: 1})
		f.reopen()
	}
}

func TestSummary_ExpiryFreesID(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		memory        int64
		kept, expired time.Duration
	}{
		"by age":    {1 << 20, 23 * time.Hour, 25 * time.Hour},
		"by memory": {1, time.Minute, time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t, nil)
			f.run(func(sh *shard) { sh.executions.SummaryBytes = c.memory })
			deliveries := f.subscribe(orders)
			f.publish(orders, "old")
			f.acknowledge(f.receive(deliveries))
			f.wantState(cancelAndWait, protocol.ExecutionCancelled)
			f.tickAfter(c.kept)
			f.wantClosed()

			f.tickAfter(c.expired)
			f.wantState(getStatus, "")
			id, _ := f.publish(orders, "new")
			wantDelivery(t, f.receive(deliveries), id, "new")
			got := f.wantState(getStatus, protocol.ExecutionOpen)
			shardtest.Equal(t, "counts", got.ExecutionCounts, protocol.ExecutionCounts{Published: 1, InFlight: 1, Consumers: 1})
		})
	}
}

func TestPause_CoversFutureRoutesAfterReopen(t *testing.T) {
	t.Parallel()
	f, later := newFixture(t, nil), scope.ScopedName(runID, "later")
	f.publish(orders, "order")
	_, err := f.Controls().Pauses.Pause(meshtest.Context(t), wire.QueuePauseRequest{Execution: runID})
	f.must(err)
	for range 2 { // the second owner restores the queue from its ledger
		f.reopen()
		f.publish(later, "held")
		f.run(func(sh *shard) { shardtest.Equal(t, "paused", sh.queues.Lookup(later).IsPaused(), true) })
	}
	shardtest.Equal(t, "paused after the end", f.wantState(cancelAndWait, protocol.ExecutionCancelled).Paused, false)
	f.run(func(sh *shard) { shardtest.Equal(t, "paused queues", sh.controls.Pauses.Count(), 0) })
}
