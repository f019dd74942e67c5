package shard

import (
	"cmp"
	"fmt"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/execution"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

var shipments = scope.ScopedName(runID, "shop.ship")

// parkRun starts the test's execution with a deadline, and lets it wait for the signal "go" until it is parked.
func (f *fixture) parkRun() {
	f.t.Helper()
	f.wantState(startOrder(clientwire.ExecutionStartRequest{DeadlineMs: (2 * time.Hour).Milliseconds()}), protocol.ExecutionRunning)
	w, deliveries := &workers.Worker{ID: "w", Name: "w"}, f.newInbox()
	f.SyncConsumers(w, "", []wire.Subscription{{ID: "s", Worker: "w", Queue: orders, Deliver: deliveries.Subject, Concurrency: 1, TimeoutMs: longTimeout.Milliseconds()}})
	delivery := f.receive(deliveries)
	f.must(f.Commit(meshtest.Context(f.t), func() error {
		p := &publish.Request{Route: &publish.Route{Queue: shipments}, Wait: &publish.Wait{Names: []string{"go"}}}
		p.Message = message.Message{ID: uuid.New(), Body: []byte("parcel"), Membership: message.Membership{Consumes: 7}}
		return cmp.Or(f.shard.joins.Hold(shipments, &p.Message), f.shard.signals.Await(p))
	}))
	f.acknowledge(delivery)
	f.SyncConsumers(w, "", nil)
	f.awaitParking()
}

// awaitParking returns once the shard has decoded the execution's record again, and has ticked since.
func (f *fixture) awaitParking() {
	f.t.Helper()
	var previous *wire.ExecutionRecord
	meshtest.Eventually(f.t, "the execution is parked", func() (ok bool) {
		f.run(func(sh *shard) {
			record := sh.executions.ActiveRecord(runID)
			ok, previous = previous != nil && record != previous, record
		})
		return ok
	})
	f.tickAfter(0)
}

func TestParking_KeepsStatusAndListing(t *testing.T) {
	t.Parallel()
	f := newFixture(t, nil)
	f.parkRun()
	for range 2 {
		s := f.wantState(getStatus, protocol.ExecutionRunning)
		shardtest.Equal(t, "status", fmt.Sprint(s.Acknowledged, s.Held, s.WaitsFor, s.Routes[0].LastFinishedAt.IsZero()), "1 1 [signal] false")
		f.awaitParking()
		page, err := execution.List(meshtest.Context(t), []*execution.Table{f.Executions()}, &wire.ExecutionsRequest{State: protocol.ExecutionRunning})
		if err != nil || len(page.Executions) != 1 || page.Executions[0].StartedAt != s.StartedAt {
			t.Errorf("got the listing %+v and %v, want the execution", page.Executions, err)
		}
		f.reopen()
		f.awaitParking()
	}
}

func TestParking_EndsWithEachCause(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		cause func(*fixture)
		want  protocol.ExecutionState
	}{
		"signal": {func(f *fixture) {
			f.wantState(signalOf("1"), protocol.ExecutionRunning)
			f.acknowledge(f.receive(f.subscribe(shipments)))
		}, protocol.ExecutionSucceeded},
		"cancellation": {func(f *fixture) { f.wantState(cancelAndWait, protocol.ExecutionCancelled) }, protocol.ExecutionCancelled},
		"deadline":     {func(f *fixture) { f.tickAfter(3 * time.Hour) }, protocol.ExecutionCancelled},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFixture(t, nil)
			f.parkRun()
			c.cause(f)
			shardtest.Equal(t, "acknowledged", f.wantState(awaitEnd, c.want).Acknowledged > 0, true)
		})
	}
}
