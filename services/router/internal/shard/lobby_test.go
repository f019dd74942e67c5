package shard

import (
	"strconv"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

func TestLobby_GivesConsumersToFewQueuedRunsAndServesAll(t *testing.T) {
	t.Parallel()
	const runs, concurrency = 400, 16
	f := newFixture(t, nil)
	var starting errgroup.Group
	for i := range runs {
		starting.Go(func() error {
			q := startOrder(clientwire.ExecutionStartRequest{})
			q.Execution, q.Minimal = "order-"+strconv.Itoa(i), true
			_, err := f.Executions().Handle(meshtest.Context(t), q)
			return err
		})
	}
	f.must(starting.Wait())
	deliveries, route, slots := f.newInbox(), scope.Template(orders), new(workers.Slots)
	slots.SetLimit(concurrency)
	subscription := wire.Subscription{ID: "s", Worker: "w", Route: route, Deliver: deliveries.Subject, Concurrency: concurrency, TimeoutMs: longTimeout.Milliseconds()}
	f.SyncRouteWorker(workers.RouteWorker{
		Worker: &workers.Worker{ID: "w", Name: "w"}, Subscriptions: map[string]workers.RouteSubscription{"s": {Subscription: subscription, Slots: slots}},
	})
	f.run(func(sh *shard) {
		served := 0
		for _, q := range sh.queues.All() {
			served += len(q.Consumers)
			shardtest.Equal(t, q.Name+" lacks a worker", q.Gate() == queue.GateWorker, false)
		}
		if served > 200 {
			t.Errorf("got %d consumers for %d queued runs, want about 128", served, runs)
		}
	})
	seen := make(map[string]bool)
	for range runs {
		m := f.receive(deliveries)
		seen[m.Header.Get(protocol.HeaderExecution)] = true
		f.acknowledge(m)
	}
	shardtest.Equal(t, "served runs", len(seen), runs)
}
