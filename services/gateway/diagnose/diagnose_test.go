package diagnose

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestMain(m *testing.M) { meshtest.Main(m) }

const testShards = 4

// fakeMesh returns a connection to a mesh that has the given configuration and subscriptions but
// no routers.
func fakeMesh(t *testing.T, document string, subscriptions ...wire.Subscription) *nats.Conn {
	t.Helper()
	return fakeMeshWith(t, document, wire.DefinitionsPage{}, subscriptions...)
}

// fakeMeshWith is like fakeMesh for a mesh in which applications have declared queues.
func fakeMeshWith(t *testing.T, document string, declared wire.DefinitionsPage, subscriptions ...wire.Subscription) *nats.Conn {
	t.Helper()
	t.Parallel()
	nc := meshtest.Connect(t, meshtest.Server(t))
	meshtest.Reply(t, nc, wire.OpStorage.Subject, wire.Storage{Shards: map[string]int{"router": testShards}})
	meshtest.Reply(t, nc, wire.OpConfig.Subject, wire.StoredConfig{Set: json.RawMessage(document), Placement: wire.Placement{Adapter: protocol.BrokerBuiltin}})
	meshtest.Reply(t, nc, wire.OpDefinitions.Subject, declared)
	var page wire.SubscriptionsPage
	for _, s := range subscriptions {
		page.Subscriptions = append(page.Subscriptions, wire.SubscriptionInfo{Subscription: s})
	}
	meshtest.Reply(t, nc, wire.OpSubscription.Subject, page)
	return nc
}

func TestRun_ReportsEverySubjectWhenProbesFail(t *testing.T) {
	nc := fakeMesh(t, `{"queue_configs": {"mail": {}}}`,
		wire.Subscription{Queue: "orders::@g", Topic: "orders"},
		wire.Subscription{Queue: "/queue/a/parse", Route: "parse"},
		wire.Subscription{Queue: "/queue/a/parse", Route: "parse"},
		wire.Subscription{Queue: "/queue/b/parse", Route: "parse"},
		wire.Subscription{Queue: scope.ScopedName(newExecution(), "probe"), Route: "probe"},
	)
	report, err := Run(t.Context(), Options{NC: nc, Connect: func(context.Context) (*client.Client, error) {
		return nil, protocol.Errorf(protocol.CodeUnavailable, "down")
	}})
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, l := range report.Lines {
		got = append(got, fmt.Sprint(l.name(), " ", l.Queues, l.OK, l.Error))
	}
	want := []string{"parse 2 false UNAVAILABLE: down", "/jobs/mail 1 false UNAVAILABLE: down", "/topic/orders 1 false UNAVAILABLE: down"}
	if report.OK || !slices.Equal(got, want) {
		t.Errorf("got OK %t and %q, want false and %q", report.OK, got, want)
	}
}

func TestListTargets_CoversDeclarationsWithoutWorker(t *testing.T) {
	report, err := listTargets(t.Context(), fakeMeshWith(t, `{}`, wire.DefinitionsPage{
		Stages: wire.Declarations{"*/shop.idle": {}, "*/shop.served": {}},
		Queues: []wire.DefinedQueue{{Queue: protocol.DefaultQueue}, {Queue: "shop.mail", Declared: true}},
	}, wire.Subscription{Queue: "/queue/*/shop.served", Route: "shop.served"}))
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, l := range report.Lines {
		got = append(got, fmt.Sprint(l.name(), " ", l.Queues))
	}
	if want := []string{"shop.idle 1", "shop.served 1", "/jobs/shop.mail 1"}; !slices.Equal(got, want) {
		t.Errorf("got the lines %q, want %q", got, want)
	}
}

func TestListTargets_CoversAllShardsOfIdleMesh(t *testing.T) {
	report, err := listTargets(t.Context(), fakeMesh(t, `{}`))
	if err != nil || len(report.Lines) != 1 || report.Lines[0].Route != defaultRoute || len(report.Lines[0].Shards) != testShards {
		t.Errorf("got %+v, %v, want the default route on %d shards", report, err, testShards)
	}
}

func TestPlan_HashesProbesToTheirShards(t *testing.T) {
	var targets []probeTarget
	for shard := range testShards {
		targets = append(targets, probeTarget{shard: shard})
	}
	subjects := []*subject{{route: "r"}, {topic: "t"}, {topic: "u"}, {namedQueue: "a"}, {namedQueue: "b"}}
	for i, s := range subjects {
		s.index, s.targets, s.shardCount = i, targets, testShards
	}
	destinations := map[string]bool{}
	for _, p := range (&run{name: newName(time.Now())}).plan(subjects) {
		name, shard := p.topic, shardmap.TopicIndex(p.topic, testShards)
		if p.subject.topic == "" {
			name = scope.ScopedName(p.execution, p.route)
			shard = shardmap.Index(name, testShards)
		}
		destinations[name] = true
		if got := shardmap.Name("router", shard); got != p.shard {
			t.Errorf("%s: got shard %s, want %s", name, got, p.shard)
		}
	}
	if want := len(subjects) * testShards; len(destinations) != want {
		t.Errorf("got %d distinct destinations, want %d", len(destinations), want)
	}
}

func TestCleanup_RemovesOnlyOwnAndAbandonedExecutions(t *testing.T) {
	nc := fakeMesh(t, `{}`)
	abandoned, running, own := newName(time.Now().Add(-2*abandonedAge))+"-0", newExecution(), newExecution()
	shardDown, brokerDown := newExecution(), newExecution()
	meshtest.Reply(t, nc, wire.OpExecutions.Subject, wire.ExecutionsPage{
		Shards: []string{"router-00"}, Total: 1,
		Executions: []protocol.ExecutionStatus{{Execution: abandoned}, {Execution: running}, {Execution: "weekly-run"}},
	})
	var mu sync.Mutex
	cancels := map[string]int{}
	for _, id := range []string{abandoned, running, own, shardDown, brokerDown, "weekly-run"} {
		meshtest.Respond(t, nc, clientwire.SubjectExecutionCancel+id, func(clientwire.ExecutionCancelRequest) (protocol.ExecutionStatus, error) {
			mu.Lock()
			defer mu.Unlock()
			cancels[id]++
			return protocol.ExecutionStatus{DeletionPending: cancels[id] == 1}, nil
		})
	}

	down := protocol.Errorf(protocol.CodeUnavailable, "down")
	probes := []*probe{
		{execution: own},
		{topic: "t"},
		{execution: shardDown, err: down},
		{execution: brokerDown, target: brokerRef{name: "rabbit"}, err: down},
	}
	r := &run{o: Options{NC: nc, Logger: slog.Default()}}
	r.cleanup(t.Context(), executionsToRemove(probes, []wire.BrokerInfo{{Name: "rabbit"}}))
	mu.Lock()
	defer mu.Unlock()
	if want := map[string]int{abandoned: 2, own: 2, brokerDown: 2}; !maps.Equal(cancels, want) {
		t.Errorf("got cancellations %v, want %v", cancels, want)
	}
}

func TestReport_FailsLinesOnUnavailableActiveBrokers(t *testing.T) {
	r := Report{
		Lines: []Line{
			{Route: "a", OK: true, Queues: 1, Shards: []string{"s"}, On: []string{"new"}},
			{Topic: "t", OK: true, Queues: 2, Shards: []string{"s"}, On: []string{"old"}, PublishMs: 1, ConsumeMs: 2.5},
		},
		Brokers: []wire.BrokerInfo{
			{Name: "new", Kind: "redis", Address: "x", State: wire.BrokerActive, UnavailableReason: "no\nreply"},
			{Name: "old", Kind: "redis", Address: "y", State: wire.BrokerDraining, UnavailableReason: "refused"},
		},
	}
	r.failUnavailableBrokers()
	const want = `FAILED  a         1 queue on 1 shard, on new  UNAVAILABLE: no reply
ok      /topic/t  2 queues on 1 shard, on old  publish 1.0 ms, consume 2.5 ms
FAILED  broker new  redis at x  active  no reply
unavailable broker old  redis at y  draining  refused
`
	if got := r.Text(); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
}

func newExecution() string { return newName(time.Now()) + "-0" }
