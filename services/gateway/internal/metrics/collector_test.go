package metrics

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/telemetry/latency"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestMain(m *testing.M) { meshtest.Main(m) }

var discard = slog.New(slog.DiscardHandler)

const (
	maxRoutes = 3
	traceID   = "0af7651916cd43dd8448eb211c80319c"
)

// newTestCollector returns a collector for a mesh whose instances reply with stats and whose
// reconciliations return r.
func newTestCollector(t *testing.T, r admin.Reconciliation, stats ...wire.Stats) *Collector {
	t.Helper()
	nc := meshtest.Connect(t, meshtest.Server(t))
	for _, s := range stats {
		meshtest.Reply(t, nc, wire.OpStats.Subject, s)
		meshtest.Reply(t, nc, wire.OpReady.Subject, wire.Ready{Service: s.Service, Ready: s.Instance == "ready"})
	}
	meshtest.Reply(t, nc, wire.OpClusterStatus.Subject, wire.ClusterStatus{
		Health: wire.HealthDegraded, ToleratedFailures: new(0),
		Nodes: []wire.ClusterNode{
			{Name: "n1", State: wire.NodeOnline, RepairedAt: time.Unix(5, 0), Certificates: map[string]time.Time{"server": time.Unix(9, 0)}},
			{Name: "n2", State: wire.NodeOffline},
		},
		Stores: []wire.ClusterStore{{Name: "S", Shards: 3, Leader: "n1", Replicas: []wire.Replica{
			{Node: "n1", State: wire.ReplicaCurrent}, {Node: "n2", State: wire.ReplicaOffline, Lag: 7},
		}}},
	})
	meshtest.Reply(t, nc, wire.OpSchedules.Subject, wire.SchedulesPage{Schedules: []wire.Schedule{
		{Name: "busy", Skipped: 2, LastSkipped: time.Unix(7, 0), LastErrorAt: time.Unix(8, 0)}, {Name: "calm"},
	}})
	recorder := latency.NewRecorder()
	route := recorder.Route("/queue/e/parse", 0)
	route.Publish.Observe(0, 0, "")
	route.Queue.Observe(2*time.Hour, 0, "")
	route.Handler.Observe(30*time.Millisecond, 1500e6, "00-"+traceID+"-b7ad6b7169203331-01")
	recorder.Function("send", 0).Outcome(protocol.Timeout).Observe(time.Second, 0, "")
	meshtest.Reply(t, nc, wire.SubjectLatencies, recorder.Report())
	reconciler := NewReconciler(func(context.Context) (admin.Reconciliation, error) { return r, nil }, discard)
	if _, err := reconciler.Reconcile(t.Context()); err != nil {
		t.Fatal(err)
	}
	return NewCollector(nc, reconciler, maxRoutes, discard)
}

func TestHandler_ReportsEveryOutcomeOfFunction(t *testing.T) {
	t.Parallel()
	scrape := httptest.NewRecorder()
	newTestCollector(t, admin.Reconciliation{}).Handler().ServeHTTP(scrape, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/metrics", http.NoBody))
	for _, want := range []string{`outcome="failed"} 1`, `outcome="acknowledged"} 0`, `outcome="rejected"} 0`} {
		if want = `waybill_function_duration_seconds_count{function="send",` + want; !strings.Contains(scrape.Body.String(), want) {
			t.Errorf("got no line %s in\n%s", want, scrape.Body)
		}
	}
}

func TestHandler_ReportsNodesAndReplicas(t *testing.T) {
	t.Parallel()
	scrape := httptest.NewRecorder()
	newTestCollector(t, admin.Reconciliation{}).Handler().ServeHTTP(scrape, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/metrics", http.NoBody))
	for _, want := range []string{
		`healthy 0`, `tolerated_failures 0`, `node_online{node="n1"} 1`, `node_online{node="n2"} 0`, `node_leader_shards{node="n1"} 3`, `store_has_leader{store="S"} 1`,
		`replica_current{node="n1",store="S"} 1`, `replica_current{node="n2",store="S"} 0`, `replica_lag{node="n2",store="S"} 7`,
	} {
		if got := scrape.Body.String(); !strings.Contains(got, "\nwaybill_cluster_"+want+"\n") {
			t.Errorf("got metrics\n%s\nwant waybill_cluster_%s", got, want)
		}
	}
}

func TestHandler_AggregatesInstances(t *testing.T) {
	t.Parallel()
	instance := func(name string, n float64) wire.Stats {
		return wire.Stats{
			Service: "router", Instance: name,
			Gauges: map[string]float64{"queues": n, "stalled_seconds": n, "queue_bytes_ratio": n / 10, "from_newer_version": n, "disk_available_bytes": n},
			Routes: map[string]map[string]uint64{"parse": {wire.CountFailed: uint64(n), wire.CountHandoversSent: 1}},
		}
	}
	c := newTestCollector(t, admin.Reconciliation{Gaps: make([]admin.Gap, 2), MoreGaps: 1, Missing: 4, Inconclusive: 5, At: time.UnixMilli(1500)},
		instance("ready", 3), instance("starting", 2))
	c.CountWebhookCall("w", protocol.Rejected)
	scrape := httptest.NewRecorder()
	c.Handler().ServeHTTP(scrape, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/metrics", http.NoBody))
	got := scrape.Body.String()
	for _, want := range []string{
		`instances{service="router"} 2`, `instances_ready{service="router"} 1`, `queues{service="router"} 5`, `disk_available_bytes{service="router"} 2`,
		`stalled_seconds{service="router"} 3`, `queue_bytes_ratio{service="router"} 0.3`, `from_newer_version{service="router"} 5`,
		`route_failed_total{route="parse"} 5`, `route_dead_lettered_total{route="parse"} 0`,
		`webhook_calls_total{result="rejected",webhook="w"} 1`,
		"reconcile_gaps 3", "reconcile_missing_messages 4", "reconcile_inconclusive_queues 5", "reconcile_timestamp_seconds 1.5",
	} {
		if !strings.Contains(got, "\nwaybill_"+want+"\n") {
			t.Errorf("want waybill_%s, got\n%s", want, got)
		}
	}
	if strings.Contains(got, "route_handovers") {
		t.Errorf("want no handover counters by route, got\n%s", got)
	}
}

func TestHandler_ReportsRunsAndSchedules(t *testing.T) {
	t.Parallel()
	router := func(shard string, runs wire.RunsByApplication) wire.Stats {
		return wire.Stats{Service: "router", Shards: []string{shard}, Total: 2, Depths: map[string]wire.RouteDepth{}, Runs: runs}
	}
	got := scrapeAs(t, newTestCollector(t, admin.Reconciliation{},
		router("0", wire.RunsByApplication{"a": {Running: 1, Resumable: 1, NextExpiry: 9000, LastFailure: 1000}, "b": {Open: 1}, "e": {Running: 4}}),
		router("1", wire.RunsByApplication{"a": {Resumable: 2, NextExpiry: 8500, LastFailure: 2000}, "c": {}, "d": {Running: 3}}),
	), "")
	for sample, want := range map[string]bool{
		`runs{application="a",state="running"} 1`: true, `runs{application="a",state="failed"} 3`: true, `runs{application="b",state="open"} 1`: true,
		`runs{application="(other)",state="running"} 7`: true, `runs{application="d"`: false,
		`runs_next_expiry_timestamp_seconds{application="a"} 8.5`: true, `runs_next_expiry_timestamp_seconds{application="b"}`: false,
		`runs_last_failure_timestamp_seconds{application="a"} 2`: true, `lost_total{service="router"} 0`: true,
		`schedule_skipped_ticks_total{schedule="busy"} 2`: true, `schedule_skipped_ticks_total{schedule="calm"} 0`: true,
		`schedule_last_skip_timestamp_seconds{schedule="busy"} 7`: true, `schedule_last_skip_timestamp_seconds{schedule="calm"}`: false,
		`schedule_last_error_timestamp_seconds{schedule="busy"} 8`: true,
	} {
		if strings.Contains(got, "\nwaybill_"+sample) != want {
			t.Errorf("got\n%s\nwant waybill_%s to be present: %t", got, sample, want)
		}
	}
}

func TestMonotonicValue_HidesOnlyTemporaryDecreases(t *testing.T) {
	c, start := NewCollector(nil, nil, maxRoutes, discard), time.Now()
	for _, step := range []struct {
		after       time.Duration
		value, want uint64
	}{
		{0, 10, 10}, {time.Hour, 10, 10}, {time.Hour + counterResetDelay, 4, 10}, {time.Hour + counterResetDelay + 1, 4, 4}, {2 * time.Hour, 5, 5},
	} {
		if got := c.monotonicValue(series{name: "n"}, step.value, start.Add(step.after)); got != step.want {
			t.Errorf("%d after %v: got %d, want %d", step.value, step.after, got, step.want)
		}
	}
}

func TestRouteNames_LimitCardinality(t *testing.T) {
	names := newRouteNames(maxRoutes)
	routes := map[string]map[string]uint64{wire.OtherRoutes: {"n": 10}}
	for i := range maxRoutes {
		routes["r"+strconv.Itoa(i)] = map[string]uint64{"n": 1}
	}
	names.sum([]wire.Stats{{Routes: routes}})
	routes["a"], routes["b"] = map[string]uint64{"n": 2}, map[string]uint64{"n": 3}
	sums, depths := names.sum([]wire.Stats{{Routes: routes, Depths: map[string]wire.RouteDepth{
		"a": {Ready: 1, OldestReadyMs: 9}, "c": {Ready: 2, OldestReadyMs: 4},
	}}})
	if other := sums[series{route: wire.OtherRoutes, name: "n"}]; len(sums) != maxRoutes+1 || other != 15 {
		t.Errorf("got %d series with %d under other routes, want %d with 15", len(sums), other, maxRoutes+1)
	}
	if want := (wire.RouteDepth{Ready: 3, OldestReadyMs: 9}); len(depths) != maxRoutes+1 || depths[wire.OtherRoutes] != want {
		t.Errorf("got depths %+v, want %d with %+v under other routes", depths, maxRoutes+1, want)
	}
}

func TestRouteNames_LeaveSeriesForAnotherUser(t *testing.T) {
	recorder, counts := latency.NewRecorder(), shardhost.Counts{}
	use := func(route string, owner uint32) {
		recorder.Route(route, owner).Publish.Observe(0, 0, "")
		counts.Add(&shardhost.Counts{Routes: map[string]*[ledger.NumCounters]uint64{route: {ledger.Published: 1}}, Owners: map[string]uint32{route: owner}})
	}
	for i := range wire.MaxStatsRoutes + 1 {
		use(strconv.Itoa(i), 1)
	}
	use("small", 2)
	sums, _ := newRouteNames(maxRoutes).sum([]wire.Stats{{Routes: counts.ByRoute(), RouteOwners: counts.RouteOwners()}})
	if got := sums[series{route: "small", name: wire.CountPublished}]; got != 1 || len(sums) != maxRoutes+1 {
		t.Errorf("got %d publishes and %d series, want 1 and %d", got, len(sums), maxRoutes+1)
	}
	histograms := latency.NewTotals(newRouteNames(maxRoutes).label).Add([]latency.Report{recorder.Report()})
	if got := histograms[latency.Series{Route: "small", Kind: latency.Publish}].Counts[0]; got != 1 {
		t.Errorf("got %d observations, want 1", got)
	}
}

func TestRouteNames_DropIdleRoutes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		names := newRouteNames(maxRoutes)
		routes := map[string]map[string]uint64{"busy": {"n": 1}, "ended": {"n": 2}, "queued": {"n": 3}, "surplus": {"n": 4}}
		check := func(step string, want map[string]uint64) {
			t.Helper()
			sums, depths := names.sum([]wire.Stats{{Routes: routes, Depths: map[string]wire.RouteDepth{"queued": {}}}})
			got := map[string]uint64{}
			for s, n := range sums {
				got[s.route] = n
			}
			if !maps.Equal(got, want) || len(depths) != len(want) {
				t.Errorf("%s: got %v and %d depths, want %v and a depth for each", step, got, len(depths), want)
			}
		}
		check("at first", map[string]uint64{"busy": 1, "ended": 2, "queued": 3, wire.OtherRoutes: 4})
		<-time.After(latency.IdleTimeout)
		routes["busy"]["n"]++
		check("after the timeout", map[string]uint64{"busy": 2, "queued": 3, wire.OtherRoutes: 4})
		routes["surplus"]["n"]++
		check("the label is reused", map[string]uint64{"busy": 2, "queued": 3, "surplus": 5, wire.OtherRoutes: 4})
		routes["ended"]["n"]++
		routes["busy"]["n"] = 0 // as during a failover
		check("a route returns", map[string]uint64{"busy": 2, "queued": 3, "surplus": 5, wire.OtherRoutes: 5})
		<-time.After(latency.IdleTimeout)
		names.sum(nil)
		if len(names.reported) > 0 || names.isExported("busy") {
			t.Errorf("got routes %v and labels %v, want none", names.reported, names.labels)
		}
	})
}

// scrapeAs returns the response to a request for /metrics with the given Accept header.
func scrapeAs(t *testing.T, c *Collector, accept string) string {
	t.Helper()
	response, request := httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/metrics", http.NoBody)
	request.Header.Set("Accept", accept)
	c.Handler().ServeHTTP(response, request)
	return response.Body.String()
}

func wantRouteSamples(t *testing.T, got string, samples ...string) {
	t.Helper()
	for _, want := range samples {
		if !strings.Contains(got, "\nwaybill_route_"+want+"\n") {
			t.Errorf("want waybill_route_%s, got\n%s", want, got)
		}
	}
}

func TestHandler_ExportsDepthsOnlyIfComplete(t *testing.T) {
	t.Parallel()
	instance := func(service, shard string, depths map[string]wire.RouteDepth) wire.Stats {
		return wire.Stats{Service: service, Shards: []string{shard}, Total: 2, Depths: depths, Gauges: map[string]float64{"queues": 1}}
	}
	got := scrapeAs(t, newTestCollector(t, admin.Reconciliation{},
		instance("router", "0", map[string]wire.RouteDepth{"a": {Ready: 2, OldestReadyMs: 1500, Dead: 1}}),
		instance("router", "1", map[string]wire.RouteDepth{"a": {Ready: 3, OldestReadyMs: 700}, "b": {}}),
		instance("retry", "0", map[string]wire.RouteDepth{}), instance("retry", "1", map[string]wire.RouteDepth{}),
		instance("dlq", "0", map[string]wire.RouteDepth{"a": {Dead: 4}}), instance("dlq", "1", nil),
		instance("registry", "", map[string]wire.RouteDepth{"a": {}, "declared": {}, "surplus": {}}),
	), "")
	wantRouteSamples(t, got, `messages_ready{route="a"} 5`, `oldest_ready_seconds{route="a"} 1.5`, `messages_ready{route="declared"} 0`,
		`messages_ready{route="b"} 0`, `messages_delayed{route="b"} 0`)
	for sample, want := range map[string]bool{`queues{service="router"} 2`: true, `queues{service="dlq"}`: false, "messages_dead": false, "surplus": false} {
		if strings.Contains(got, sample) != want {
			t.Errorf("got\n%s\nwant %s to be present: %t", got, sample, want)
		}
	}
}

func TestCompleteServices_NeedEachShardOnce(t *testing.T) {
	for owners, want := range map[string]bool{"01": true, "0,1": true, "01,": true, "0": false, "0,0": false, "01,1": false} {
		var all []wire.Stats
		for shards := range strings.SplitSeq(owners, ",") {
			coverage := wire.ShardCoverage{Shards: strings.Split(shards, ""), Total: 2}
			all = append(all, wire.Stats{Service: "router", ShardCoverage: coverage, Depths: map[string]wire.RouteDepth{}})
		}
		if got := completeServices(all)["router"]; got != want {
			t.Errorf("instances with the shards %q: got %t, want %t", owners, got, want)
		}
	}
}

func TestHandler_ExportsExemplarsInOpenMetrics(t *testing.T) {
	t.Parallel()
	c := newTestCollector(t, admin.Reconciliation{})
	wantRouteSamples(t, scrapeAs(t, c, "application/openmetrics-text; version=1.0.0"),
		`handler_duration_seconds_bucket{route="parse",le="0.05"} 1 # {trace_id="`+traceID+`"} 0.03 1.5`)
	wantRouteSamples(t, scrapeAs(t, c, ""),
		`handler_duration_seconds_bucket{route="parse",le="0.025"} 0`, `handler_duration_seconds_bucket{route="parse",le="0.05"} 1`,
		`queue_duration_seconds_bucket{route="parse",le="3600"} 0`, `queue_duration_seconds_count{route="parse"} 1`, `queue_duration_seconds_sum{route="parse"} 7200`)
}

func TestReconciler_SerializesRunsAndKeepsLastSuccess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var runs atomic.Int64
		r := NewReconciler(func(ctx context.Context) (admin.Reconciliation, error) {
			if runs.Add(1) == 1 {
				return admin.Reconciliation{Missing: 7}, nil
			}
			<-ctx.Done()
			return admin.Reconciliation{}, ctx.Err()
		}, discard)
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() { r.Run(ctx, time.Minute) })
		<-time.After(2*time.Minute + time.Second) // the second run hangs

		waiting, stop := context.WithTimeout(ctx, time.Second)
		defer stop()
		if _, err := r.Reconcile(waiting); !errors.Is(err, context.DeadlineExceeded) || runs.Load() != 2 {
			t.Errorf("during a run: got %v and %d runs, want a timeout and 2", err, runs.Load())
		}
		<-time.After(time.Minute)
		cancel()
		wg.Wait()
		if got := r.last.Load().Missing; got != 7 || runs.Load() != 3 {
			t.Errorf("got %d missing after %d runs, want 7 after 3", got, runs.Load())
		}
	})
}
