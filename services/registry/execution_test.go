package registry_test

import (
	"encoding/json"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/registry"
)

// All registries see a closed execution. Its subscriptions are suspended when it is deleted and
// restored when it is reopened. Without shards, a closed execution is deleted immediately.
func TestCloseExecution_VisibleToAllRegistries(t *testing.T) {
	server := meshtest.Server(t)
	for _, name := range []string{"a", "b"} {
		mustStart(t, server, registry.Options{Instance: name, KeepaliveTimeout: time.Minute})
	}
	nc := meshtest.Connect(t, server)
	subscriptions := func() []float64 {
		var all []float64
		stats, err := meshtest.Gather[wire.Stats](meshtest.Context(t), nc, wire.OpStats.Subject, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range stats {
			all = append(all, s.Gauges["subscriptions"])
		}
		return all
	}
	closed := func() (states []wire.ExecutionState) {
		for range 4 { // either registry may respond
			for _, e := range request[wire.ExecutionsPage](t, nc, wire.OpExecutions.Subject, wire.ExecutionsRequest{}).Executions {
				states = append(states, e.State)
			}
		}
		return slices.Compact(states)
	}
	register(t, nc, routeRequest("w1", execution, "a"))
	register(t, nc, routeRequest("w2", "other", "a"))
	meshtest.Eventually(t, "both registries have two subscriptions", func() bool { return slices.Equal(subscriptions(), []float64{2, 2}) })
	for _, purge := range []bool{false, true} { // repeating it has no effect
		got := request[wire.Execution](t, nc, wire.OpExecutionClose.Subject, wire.ExecutionCloseRequest{Execution: execution, Purge: purge})
		if got.State != wire.ExecutionDeleted || got.ClosedAt.IsZero() || time.Until(got.Until) < 23*time.Hour {
			t.Errorf("closing: got %+v", got)
		}
	}
	meshtest.Eventually(t, "both registries report the execution as deleted", func() bool { return slices.Equal(closed(), []wire.ExecutionState{wire.ExecutionDeleted}) })
	meshtest.Eventually(t, "the subscription is suspended", func() bool { return slices.Equal(subscriptions(), []float64{1, 1}) })
	request[protocol.Empty](t, nc, wire.OpExecutionReopen.Subject, wire.ExecutionReopenRequest{Execution: execution})
	meshtest.Eventually(t, "the subscription is restored", func() bool { return slices.Equal(subscriptions(), []float64{2, 2}) })
	meshtest.Eventually(t, "none is closed", func() bool { return len(closed()) == 0 })
}

// When a deleted execution's period of refusing publishes (Options.Tombstone) ends, its
// subscriptions are restored.
func TestTombstone_Expires(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{KeepaliveTimeout: time.Minute, Tombstone: 500 * time.Millisecond})
	nc := meshtest.Connect(t, server)
	register(t, nc, routeRequest("w1", execution, "a"))
	request[wire.Execution](t, nc, wire.OpExecutionClose.Subject, wire.ExecutionCloseRequest{Execution: execution})
	meshtest.Eventually(t, "the execution is open and subscribed again", func() bool {
		page := request[wire.ExecutionsPage](t, nc, wire.OpExecutions.Subject, wire.ExecutionsRequest{})
		subs := request[wire.SubscriptionsPage](t, nc, wire.OpSubscription.Subject, wire.SubscriptionsRequest{Execution: execution})
		return len(page.Executions) == 0 && len(subs.Subscriptions) == 1
	})
}

// A shard that cannot delete an execution's queues yet, because they are in use, receives the
// request again until it succeeds.
func TestFinalize_RetriesUntilQueuesAreDeleted(t *testing.T) {
	t.Parallel()
	server := meshtest.Server(t)
	shard := startFakeRouter(t, server)
	mustStart(t, server, registry.Options{})
	var requests atomic.Int64
	deleted := make(chan struct{}, shards*1000)
	if _, err := shard.nc.Subscribe(wire.SubjectRouterShard+"*."+wire.VerbClose, func(m *nats.Msg) {
		var q wire.CloseRequest
		var r wire.CloseReply
		if json.Unmarshal(m.Data, &q) == nil && q.Delete {
			if r.Queues = 1; requests.Add(1) > 50*shards { // more attempts than one close request makes
				r.Queues = 0
				deleted <- struct{}{}
			}
		}
		body, err := json.Marshal(r)
		if err == nil {
			err = m.Respond(body)
		}
		if err != nil {
			t.Error(err)
		}
	}); err != nil {
		t.Fatal(err)
	}
	nc := meshtest.Connect(t, server)
	closed := request[wire.Execution](t, nc, wire.OpExecutionClose.Subject, wire.ExecutionCloseRequest{Execution: execution})
	if closed.State != wire.ExecutionDeleted {
		t.Errorf("closed: %+v", closed)
	}
	meshtest.Eventually(t, "both shards have deleted the queues", func() bool { return len(deleted) >= shards })
}
