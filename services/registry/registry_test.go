package registry_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/nats/natsserver"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry"
)

func TestMain(m *testing.M) { meshtest.Main(m) }

// keepaliveTimeout keeps the tests short but does not expire live workers on a slow machine.
const keepaliveTimeout = 3 * time.Second

func mustStart(t *testing.T, s *natsserver.Server, o registry.Options) *registry.Service {
	t.Helper()
	o.Mesh.URL = s.URL()
	r, err := registry.New(o)
	if err != nil {
		t.Fatal(err)
	}
	if err := r.Start(meshtest.Context(t)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { mustStop(t, r) })
	return r
}

func mustStop(t *testing.T, r *registry.Service) {
	t.Helper()
	if err := r.Stop(meshtest.Context(t)); err != nil {
		t.Error(err)
	}
}

func request[R any](t *testing.T, nc *nats.Conn, subject string, q any) R {
	t.Helper()
	r, err := mesh.Request[R](meshtest.Context(t), nc, subject, q)
	if err != nil {
		t.Fatalf("%s: %v", subject, err)
	}
	return r
}

func register(t *testing.T, nc *nats.Conn, h clientwire.RegisterRequest) clientwire.RegisterReply {
	t.Helper()
	return request[clientwire.RegisterReply](t, nc, clientwire.SubjectRegister, h)
}

func workers(t *testing.T, nc *nats.Conn) []wire.Worker {
	t.Helper()
	return request[wire.WorkersPage](t, nc, wire.OpWorkers.Subject, wire.WorkersRequest{}).Workers
}

// watchWorkers returns a function that waits for the next worker change.
func watchWorkers(t *testing.T, nc *nats.Conn) func() wire.Worker {
	t.Helper()
	sub, err := nc.SubscribeSync(wire.SubjectWorkerChanged)
	if err != nil {
		t.Fatal(err)
	}
	if err := nc.FlushWithContext(meshtest.Context(t)); err != nil {
		t.Fatal(err)
	}
	return func() wire.Worker {
		t.Helper()
		msg, err := sub.NextMsgWithContext(meshtest.Context(t))
		if err != nil {
			t.Fatal(err)
		}
		var changed wire.WorkerChanged
		if err := json.Unmarshal(msg.Data, &changed); err != nil {
			t.Fatal(err)
		}
		return changed.Worker
	}
}

func routeRequest(worker, execution, route string) clientwire.RegisterRequest {
	return clientwire.RegisterRequest{
		WorkerID: worker, Name: "host/" + worker, Revision: 1,
		Subscriptions: []clientwire.SubscriptionSpec{{Ref: "r", Execution: execution, Route: route}},
	}
}

const execution = "019ce6d0-aaaa-bbbb"

func TestRegister_StoresRecord(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	nc := meshtest.Connect(t, server)
	next := watchWorkers(t, nc)
	h := routeRequest("w1", execution, "/queue/scraping.tasks")
	h.Subscriptions[0].Name = "web-scraper"
	h.Functions = []clientwire.DeclaredFunction{{Namespace: "default", ID: "math::add"}}

	got := register(t, nc, h)
	if got.User != "local" || got.KeepaliveMs != clientwire.KeepaliveInterval.Milliseconds() || len(got.Warnings) != 0 || len(got.Subscriptions) != 1 {
		t.Fatalf("registered: %+v", got)
	}
	sub := got.Subscriptions[0]
	if sub.Ref != "r" || sub.Name != "web-scraper:019ce6d0" || sub.Queue != "/queue/"+execution+"/scraping.tasks" || sub.Deliver != "wb.v1.deliver.local."+sub.ID {
		t.Errorf("subscription: %+v", sub)
	}
	changed := next()
	if len(changed.Subscriptions) != 1 || changed.KVRevision == 0 || changed.Removed {
		t.Fatalf("event: %+v", changed)
	}
	full := changed.Subscriptions[0]
	if !full.ConcurrencyDefault || full.MaxRetries != 0 || full.BackoffMs != 0 || full.TimeoutMs != 0 || full.Worker != "w1" || full.Since.IsZero() {
		t.Errorf("defaults: %+v", full)
	}
	if listed := workers(t, nc); len(listed) != 1 || listed[0].KVRevision != changed.KVRevision {
		t.Errorf("workers: %+v", listed)
	}
	subs := request[wire.SubscriptionsPage](t, nc, wire.OpSubscription.Subject, wire.SubscriptionsRequest{Execution: execution})
	if len(subs.Subscriptions) != 1 || subs.Subscriptions[0].Name != "web-scraper:019ce6d0" || subs.Subscriptions[0].WorkerName != "host/w1" {
		t.Errorf("subscriptions: %+v", subs)
	}
	if none := request[wire.SubscriptionsPage](t, nc, wire.OpSubscription.Subject, wire.SubscriptionsRequest{Execution: "other"}); len(none.Subscriptions) != 0 {
		t.Errorf("another execution lists %+v, want none", none)
	}
	fns := request[wire.FunctionsPage](t, nc, wire.OpFunctions.Subject, wire.FunctionsRequest{})
	if len(fns.Functions) != 1 || fns.Functions[0].ID != "math::add" || !slices.Equal(fns.Functions[0].Workers, []string{"w1"}) {
		t.Errorf("functions: %+v", fns)
	}
}

func TestRegister_NewerRevisionReplacesOlder(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	nc := meshtest.Connect(t, server)
	h := routeRequest("w1", execution, "a")
	first := register(t, nc, h)
	before := workers(t, nc)[0]

	h.Revision = 2
	h.Subscriptions = append(h.Subscriptions, clientwire.SubscriptionSpec{Ref: "s", Execution: execution, Route: "b"})
	second := register(t, nc, h)
	after := workers(t, nc)[0]
	if second.Subscriptions[0] != first.Subscriptions[0] || len(after.Subscriptions) != 2 {
		t.Errorf("unchanged subscription differs: got %+v, was %+v", second, first)
	}
	if after.KVRevision <= before.KVRevision || !after.Since.Equal(before.Since) || !after.Subscriptions[0].Since.Equal(before.Subscriptions[0].Since) {
		t.Errorf("since and revision: %+v, before %+v", after, before)
	}
	h.Revision = 1
	if _, err := mesh.Request[clientwire.RegisterReply](meshtest.Context(t), nc, clientwire.SubjectRegister, h); protocol.CodeOf(err) != protocol.CodeConflict {
		t.Errorf("older registration: got %v, want CONFLICT", err)
	}
	h.Revision, h.Subscriptions = 3, nil
	register(t, nc, h)
	if w := workers(t, nc)[0]; len(w.Subscriptions) != 0 {
		t.Errorf("subscriptions remain: %+v", w.Subscriptions)
	}
}

func TestRegister_RejectsInvalidRequest(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	nc := meshtest.Connect(t, server)
	number := func(n int) *int { return &n }
	for name, c := range map[string]struct {
		mutate func(h *clientwire.RegisterRequest)
		code   protocol.Code
	}{
		"worker id":           {func(h *clientwire.RegisterRequest) { h.WorkerID = "a.b" }, protocol.CodeInvalidName},
		"no worker id":        {func(h *clientwire.RegisterRequest) { h.WorkerID = "" }, protocol.CodeInvalidName},
		"execution wildcard":  {func(h *clientwire.RegisterRequest) { h.Subscriptions[0].Execution = "*" }, protocol.CodeInvalidName},
		"execution rest":      {func(h *clientwire.RegisterRequest) { h.Subscriptions[0].Execution = ">" }, protocol.CodeInvalidName},
		"execution too long":  {func(h *clientwire.RegisterRequest) { h.Subscriptions[0].Execution = strings.Repeat("a", 65) }, protocol.CodeInvalidName},
		"route wildcard":      {func(h *clientwire.RegisterRequest) { h.Subscriptions[0].Route = "a.*" }, protocol.CodeInvalidName},
		"another's queue":     {func(h *clientwire.RegisterRequest) { h.Subscriptions[0].Route = "/queue/other/a" }, protocol.CodeInvalidName},
		"subscription name":   {func(h *clientwire.RegisterRequest) { h.Subscriptions[0].Name = "a b" }, protocol.CodeInvalidName},
		"no ref":              {func(h *clientwire.RegisterRequest) { h.Subscriptions[0].Ref = "" }, protocol.CodeInvalidArgs},
		"same ref":            {func(h *clientwire.RegisterRequest) { h.Subscriptions = append(h.Subscriptions, h.Subscriptions[0]) }, protocol.CodeInvalidArgs},
		"concurrency below 0": {func(h *clientwire.RegisterRequest) { h.Subscriptions[0].Concurrency = number(-1) }, protocol.CodeInvalidArgs},
		"concurrency above":   {func(h *clientwire.RegisterRequest) { h.Subscriptions[0].Concurrency = number(65537) }, protocol.CodeInvalidArgs},
		"max_retries":         {func(h *clientwire.RegisterRequest) { h.Subscriptions[0].MaxRetries = -1 }, protocol.CodeInvalidArgs},
		"backoff_ms":          {func(h *clientwire.RegisterRequest) { h.Subscriptions[0].BackoffMs = -1 }, protocol.CodeInvalidArgs},
		"timeout_ms":          {func(h *clientwire.RegisterRequest) { h.Subscriptions[0].TimeoutMs = 1 << 62 }, protocol.CodeInvalidArgs},
		"control characters":  {func(h *clientwire.RegisterRequest) { h.Name = "a\nb" }, protocol.CodeInvalidArgs},
		"function namespace": {func(h *clientwire.RegisterRequest) {
			h.Functions = []clientwire.DeclaredFunction{{Namespace: "a.b", ID: "f"}}
		}, protocol.CodeInvalidName},
		"function id": {func(h *clientwire.RegisterRequest) {
			h.Functions = []clientwire.DeclaredFunction{{Namespace: "a", ID: "f>"}}
		}, protocol.CodeInvalidName},
		"too many": {func(h *clientwire.RegisterRequest) {
			h.Subscriptions = slices.Repeat(h.Subscriptions, 5000)
		}, protocol.CodeLimitExceeded},
	} {
		t.Run(name, func(t *testing.T) {
			h := routeRequest("w1", execution, "a")
			c.mutate(&h)
			_, err := mesh.Request[clientwire.RegisterReply](meshtest.Context(t), nc, clientwire.SubjectRegister, h)
			if protocol.CodeOf(err) != c.code {
				t.Errorf("got %v, want %s", err, c.code)
			}
			if listed := workers(t, nc); len(listed) != 0 {
				t.Errorf("invalid registration was stored: %+v", listed)
			}
		})
	}
	paused := routeRequest("w1", execution, "a")
	paused.Subscriptions[0].Concurrency = number(0)
	register(t, nc, paused)
	if sub := workers(t, nc)[0].Subscriptions[0]; sub.Concurrency != 0 {
		t.Errorf("a paused subscription has concurrency %d", sub.Concurrency)
	}
}

func TestDeregister_RemovesWorker(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	nc := meshtest.Connect(t, server)
	next := watchWorkers(t, nc)
	register(t, nc, routeRequest("w1", execution, "a"))
	hasConsumers := next()
	for range 2 { // deregistration is idempotent
		request[protocol.Empty](t, nc, clientwire.SubjectDeregister, clientwire.DeregisterRequest{WorkerID: "w1"})
	}
	gone := next()
	if !gone.Removed || gone.ID != "w1" || gone.KVRevision <= hasConsumers.KVRevision {
		t.Errorf("event: %+v, before %+v", gone, hasConsumers)
	}
	if listed := workers(t, nc); len(listed) != 0 {
		t.Errorf("still listed: %+v", listed)
	}
	if n := bucketMessageCount(t, nc); n != 0 {
		t.Errorf("%d records remain, want 0", n)
	}
	register(t, nc, routeRequest("w1", execution, "a"))
	if back := next(); back.Removed || back.KVRevision <= gone.KVRevision {
		t.Errorf("back: %+v", back)
	}
}

// Every registry rejects a registration that arrives after the worker's deregistration, unless its
// revision is newer.
func TestDeregister_RejectsLateRegistration(t *testing.T) {
	server := meshtest.Server(t)
	for _, name := range []string{"a", "b"} {
		mustStart(t, server, registry.Options{Instance: name})
	}
	nc := meshtest.Connect(t, server)
	request[protocol.Empty](t, nc, clientwire.SubjectDeregister, clientwire.DeregisterRequest{WorkerID: "w1", Revision: 3})
	for revision := range uint64(4) {
		late := routeRequest("w1", execution, "a")
		late.Revision = revision
		meshtest.Eventually(t, "the late registration is rejected", func() bool { // the other registry may lag
			_, err := mesh.Request[clientwire.RegisterReply](meshtest.Context(t), nc, clientwire.SubjectRegister, late)
			return protocol.CodeOf(err) == protocol.CodeConflict
		})
	}
	meshtest.Eventually(t, "no workers are listed", func() bool { return len(workers(t, nc)) == 0 })
	again := routeRequest("w1", execution, "a")
	again.Revision = 4
	register(t, nc, again)
}

// Workers that register and immediately deregister stay removed, even if the watch delivers their
// records late.
func TestDeregister_ConcurrentChurn(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	nc := meshtest.Connect(t, server)
	ctx := meshtest.Context(t)
	var wg sync.WaitGroup
	for i := range 20 {
		wg.Go(func() {
			for j := range 10 {
				h := routeRequest(fmt.Sprintf("w%d-%d", i, j), execution, "a")
				_, err := mesh.Request[clientwire.RegisterReply](ctx, nc, clientwire.SubjectRegister, h)
				if err == nil {
					_, err = mesh.Request[protocol.Empty](ctx, nc, clientwire.SubjectDeregister, clientwire.DeregisterRequest{WorkerID: h.WorkerID, Revision: h.Revision})
				}
				if err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	if listed := workers(t, nc); len(listed) != 0 {
		t.Errorf("%d are still listed", len(listed))
	}
	register(t, nc, routeRequest("last", execution, "a")) // the watch delivers this record after all others
	meshtest.Eventually(t, "only the last worker is listed", func() bool { return len(workers(t, nc)) == 1 })
}

// bucketMessageCount returns the number of messages in the bucket, including delete markers.
func bucketMessageCount(t *testing.T, nc *nats.Conn) uint64 {
	t.Helper()
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	stream, err := js.Stream(t.Context(), "KV_"+layout.RegistryBucket)
	if err != nil {
		t.Fatal(err)
	}
	return stream.CachedInfo().State.Msgs
}

// nextRemoved waits for the next worker removal.
func nextRemoved(t *testing.T, next func() wire.Worker) wire.Worker {
	t.Helper()
	for {
		if w := next(); w.Removed {
			return w
		}
	}
}

// startKeepalives sends keepalives until the test ends or stop is called.
func startKeepalives(t *testing.T, nc *nats.Conn, worker string) (stop func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		again := time.NewTicker(keepaliveTimeout / 6)
		defer again.Stop()
		for {
			if err := nc.Publish(clientwire.SubjectKeepalive+worker, []byte(`{"revision":1}`)); err != nil {
				t.Error(err)
			}
			select {
			case <-again.C:
			case <-ctx.Done():
				return
			}
		}
	})
	stop = sync.OnceFunc(func() { cancel(); wg.Wait() })
	t.Cleanup(stop)
	return stop
}

func TestKeepalive_TimeoutRemovesWorker(t *testing.T) {
	t.Parallel()
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{KeepaliveTimeout: keepaliveTimeout})
	nc := meshtest.Connect(t, server)
	next := watchWorkers(t, nc)
	register(t, nc, routeRequest("loud", execution, "a"))
	startKeepalives(t, nc, "loud")
	started := time.Now()
	if r := register(t, nc, routeRequest("quiet", execution, "a")); r.KeepaliveMs != keepaliveTimeout.Milliseconds()/3 {
		t.Errorf("keepalive every %d ms", r.KeepaliveMs)
	}
	next()
	next()
	if gone := next(); !gone.Removed || gone.ID != "quiet" {
		t.Errorf("event: %+v", gone)
	}
	if took := time.Since(started); took < keepaliveTimeout {
		t.Errorf("worker expired after %s, want at least %s", took, keepaliveTimeout)
	}
	if listed := workers(t, nc); len(listed) != 1 || listed[0].ID != "loud" {
		t.Errorf("workers: %+v", listed)
	}
}

func TestKeepalive_UnknownWorkerGetsReply(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	nc := meshtest.Connect(t, server)
	register(t, nc, routeRequest("w1", execution, "a"))
	send := func(worker string, revision int) *nats.Msg {
		t.Helper()
		inbox := nc.NewInbox()
		sub, err := nc.SubscribeSync(inbox)
		if err != nil {
			t.Fatal(err)
		}
		if err := nc.PublishRequest(clientwire.SubjectKeepalive+worker, inbox, fmt.Appendf(nil, `{"revision":%d}`, revision)); err != nil {
			t.Fatal(err)
		}
		msg, err := sub.NextMsgWithContext(meshtest.Context(t))
		if err != nil {
			t.Fatal(err)
		}
		return msg
	}
	for worker, revision := range map[string]int{"unknown": 1, "w1": 2} {
		var reply clientwire.KeepaliveReply
		msg := send(worker, revision)
		if err := json.Unmarshal(msg.Data, &reply); err != nil || reply.Known {
			t.Errorf("%s: %s, %v", worker, msg.Data, err)
		}
	}
}

func TestKeepalive_KnownWorkerGetsNoReply(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	nc := meshtest.Connect(t, server)
	register(t, nc, routeRequest("w1", execution, "a"))
	sub, err := nc.SubscribeSync("answers")
	if err != nil {
		t.Fatal(err)
	}
	if err := nc.PublishRequest(clientwire.SubjectKeepalive+"w1", "answers", []byte(`{"revision":1}`)); err != nil {
		t.Fatal(err)
	}
	// The unknown worker's keepalive gets a reply. A reply to the first keepalive would arrive
	// before it.
	if err := nc.PublishRequest(clientwire.SubjectKeepalive+"unknown", "answers", []byte(`{"revision":7}`)); err != nil {
		t.Fatal(err)
	}
	if _, err := sub.NextMsgWithContext(meshtest.Context(t)); err != nil {
		t.Fatal(err)
	}
	if n, _, err := sub.Pending(); err != nil || n != 0 {
		t.Errorf("got %d extra replies, %v", n, err)
	}
}

func TestRestart_KeepsWorkers(t *testing.T) {
	t.Parallel()
	server := meshtest.Server(t)
	nc := meshtest.Connect(t, server)
	first := mustStart(t, server, registry.Options{KeepaliveTimeout: keepaliveTimeout})
	register(t, nc, routeRequest("w1", execution, "a"))
	mustStop(t, first)
	next := watchWorkers(t, nc)
	started := time.Now()
	mustStart(t, server, registry.Options{KeepaliveTimeout: keepaliveTimeout})
	if listed := workers(t, nc); len(listed) != 1 || len(listed[0].Subscriptions) != 1 {
		t.Fatalf("after the restart: %+v", listed)
	}
	if w := nextRemoved(t, next); w.ID != "w1" || time.Since(started) < keepaliveTimeout {
		t.Errorf("%s expired after %s", w.ID, time.Since(started))
	}
}

// mustRestart stops a NATS server and restarts it on dir after the given downtime. It returns the
// new server and a time just before the restart.
func mustRestart(t *testing.T, first *natsserver.Server, dir string, downtime time.Duration) (second *natsserver.Server, back time.Time) {
	t.Helper()
	port := first.Port()
	if err := first.Stop(meshtest.Context(t)); err != nil {
		t.Fatal(err)
	}
	sleepUntil(t, time.Now().Add(downtime))
	back = time.Now()
	second, err := natsserver.Start(meshtest.Context(t), natsserver.Options{DataDir: dir, Port: port})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := second.Stop(meshtest.Context(t)); err != nil {
			t.Error(err)
		}
	})
	return second, back
}

func TestKeepalive_NATSOutageDoesNotExpireWorkers(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	first, err := natsserver.Start(meshtest.Context(t), natsserver.Options{DataDir: dir, Port: porttest.Port(t)})
	if err != nil {
		t.Fatal(err)
	}
	mustStart(t, first, registry.Options{KeepaliveTimeout: keepaliveTimeout})
	nc := meshtest.Connect(t, first)
	register(t, nc, routeRequest("loud", execution, "a"))
	register(t, nc, routeRequest("quiet", execution, "a"))
	second, back := mustRestart(t, first, dir, keepaliveTimeout+keepaliveTimeout/2) // the outage must exceed the keepalive timeout
	fresh := meshtest.Connect(t, second)
	next := watchWorkers(t, fresh)
	startKeepalives(t, fresh, "loud")
	if w := nextRemoved(t, next); w.ID != "quiet" || time.Since(back) < keepaliveTimeout {
		t.Errorf("%s expired %s after NATS restarted", w.ID, time.Since(back))
	}
	if listed := workers(t, fresh); len(listed) != 1 || listed[0].ID != "loud" {
		t.Errorf("workers: %+v", listed)
	}
}

func TestRegistries_ShareState(t *testing.T) {
	server := meshtest.Server(t)
	for _, name := range []string{"a", "b"} {
		mustStart(t, server, registry.Options{Instance: name})
	}
	nc := meshtest.Connect(t, server)
	counts := func() []float64 {
		var all []float64
		stats, err := meshtest.Gather[wire.Stats](meshtest.Context(t), nc, wire.OpStats.Subject, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range stats {
			all = append(all, s.Gauges["workers"])
		}
		return all
	}
	register(t, nc, routeRequest("w1", execution, "a"))
	register(t, nc, routeRequest("w2", execution, "b"))
	meshtest.Eventually(t, "both registries have two workers", func() bool { return slices.Equal(counts(), []float64{2, 2}) })
	request[protocol.Empty](t, nc, clientwire.SubjectDeregister, clientwire.DeregisterRequest{WorkerID: "w1"})
	meshtest.Eventually(t, "both registries have one worker", func() bool { return slices.Equal(counts(), []float64{1, 1}) })
	var ready []wire.Ready
	meshtest.Eventually(t, "both registries report readiness", func() bool { // Gather does not wait for a slow instance
		var err error
		if ready, err = meshtest.Gather[wire.Ready](meshtest.Context(t), nc, wire.OpReady.Subject, nil, 0); err != nil {
			t.Fatal(err)
		}
		return len(ready) == 2
	})
	if !ready[0].Ready || !ready[1].Ready || ready[0].Instance == ready[1].Instance {
		t.Errorf("ready: %+v", ready)
	}
}

func TestWorkerRecord_PreservesUnknownFields(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	nc := meshtest.Connect(t, server)
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	kv, err := js.KeyValue(t.Context(), layout.RegistryBucket)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := kv.Put(t.Context(), "worker.w1", []byte(`{"min_writer":1,"id":"w1","revision":1,"zone":"north"}`)); err != nil {
		t.Fatal(err)
	}
	h := routeRequest("w1", execution, "a")
	h.Revision = 2
	register(t, nc, h)
	entry, err := kv.Get(t.Context(), "worker.w1")
	if err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(string(entry.Value()), `"zone":"north"`) || !strings.Contains(string(entry.Value()), `"revision":2`) {
		t.Errorf("rewritten as %s", entry.Value())
	}
	if _, err := kv.Put(t.Context(), "worker.w2", []byte(`{"min_writer":99,"id":"w2","revision":1}`)); err != nil {
		t.Fatal(err)
	}
	if _, err := mesh.Request[clientwire.RegisterReply](meshtest.Context(t), nc, clientwire.SubjectRegister, routeRequest("w2", execution, "a")); protocol.CodeOf(err) != protocol.CodeUnsupported {
		t.Errorf("record with a higher min_writer: got %v, want UNSUPPORTED", err)
	}
}

func TestService_RepeatedStartAndStop(t *testing.T) {
	server := meshtest.Server(t)
	for range 10 {
		r := mustStart(t, server, registry.Options{Instance: "a"})
		var stops sync.WaitGroup
		for range 3 {
			stops.Go(func() { mustStop(t, r) })
		}
		stops.Wait()
		select {
		case <-r.Done():
		default:
			t.Fatal("Done is not closed after Stop")
		}
	}
	if _, err := registry.New(registry.Options{Instance: "a.b"}); protocol.CodeOf(err) != protocol.CodeInvalidName {
		t.Errorf("invalid instance name: got %v, want INVALID_NAME", err)
	}
	r, err := registry.New(registry.Options{Mesh: mesh.ConnectOptions{URL: "nats://127.0.0.1:1"}})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if err := r.Start(ctx); protocol.CodeOf(err) != protocol.CodeUnavailable {
		t.Errorf("without NATS: %v, want UNAVAILABLE", err)
	}
}

// fakeRouter owns every shard and confirms all requests unless it is unavailable.
type fakeRouter struct {
	nc *nats.Conn

	mu          sync.Mutex
	unavailable bool
	synced      []wire.Worker

	configured uint64 // the newest revision
	defined    []wire.ShardDefineRequest
}

const shards = 2

func startFakeRouter(t *testing.T, s *natsserver.Server) *fakeRouter {
	t.Helper()
	l := &fakeRouter{nc: meshtest.Connect(t, s)}
	js, err := jetstream.New(l.nc)
	if err != nil {
		t.Fatal(err)
	}
	_, err = layout.Open(meshtest.Context(t), js, layout.Options{Service: "router", Shards: shards})
	if err != nil {
		t.Fatal(err)
	}
	for verb, handle := range map[string]nats.MsgHandler{
		wire.VerbSyncWorker: l.syncWorker, wire.VerbConfigure: l.configure, wire.VerbDefine: l.define,
	} {
		if _, err := l.nc.Subscribe(wire.SubjectRouterShard+"*."+verb, handle); err != nil {
			t.Fatal(err)
		}
	}
	if err := l.nc.FlushWithContext(meshtest.Context(t)); err != nil {
		t.Fatal(err)
	}
	return l
}

func (l *fakeRouter) syncWorker(m *nats.Msg) {
	var changed wire.WorkerChanged
	if json.Unmarshal(m.Data, &changed) != nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unavailable {
		m.Respond(protocol.MarshalErrorBody(protocol.Errorf(protocol.CodeUnavailable, "moving")))
		return
	}
	l.synced = append(l.synced, changed.Worker)
	m.Respond([]byte("{}"))
}

func (l *fakeRouter) setUnavailable(unavailable bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.unavailable = unavailable
}

// last returns the last worker record received and the number of records.
func (l *fakeRouter) last() (w wire.Worker, n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if n = len(l.synced); n > 0 {
		w = l.synced[n-1]
	}
	return w, n
}

func topicRequest(worker, topic, id string) clientwire.RegisterRequest {
	return clientwire.RegisterRequest{
		WorkerID: worker, Name: "host/" + worker, Revision: 1,
		Subscriptions: []clientwire.SubscriptionSpec{{Ref: "r", Kind: protocol.KindObserve, Topic: topic, ObserverID: id}},
	}
}

func TestRegister_TopicSubscriptions(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	startFakeRouter(t, server)
	nc := meshtest.Connect(t, server)
	h := topicRequest("w1", "/topic/news", "")
	h.Subscriptions = append(h.Subscriptions,
		clientwire.SubscriptionSpec{Ref: "g", Kind: protocol.KindObserve, Topic: "news", Group: "mail", Execution: execution, Name: "mailer", MaxRetries: 5},
		clientwire.SubscriptionSpec{Ref: "l", Kind: protocol.KindListen, Topic: "news"})
	got := register(t, nc, h)
	subs := workers(t, nc)[0].Subscriptions
	observer, group, listener := subs[0], subs[1], subs[2]
	if observer.Queue != "news::observer:"+observer.ObserverID || len(observer.ObserverID) != 32 || observer.Topic != "news" ||
		observer.MaxRetries != 0 || observer.BackoffMs != 0 || observer.TimeoutMs != 0 || !observer.ConcurrencyDefault || observer.Name != "news" {
		t.Errorf("observer: %+v", observer)
	}
	if group.Queue != "news::@mail" || group.Name != "mailer:019ce6d0" || group.MaxRetries != 5 {
		t.Errorf("group: %+v", group)
	}
	if listener.Queue != "news::listen:"+listener.ID || listener.MaxRetries != 1 {
		t.Errorf("listener: %+v", listener)
	}
	if got.Subscriptions[1].Queue != group.Queue {
		t.Errorf("registered: %+v", got)
	}
	policy := request[protocol.QueueOptions](t, nc, wire.OpPolicy.Subject, wire.PolicyRequest{Queue: group.Queue})
	other := request[protocol.QueueOptions](t, nc, wire.OpPolicy.Subject, wire.PolicyRequest{Queue: "news::@other"})
	if policy.MaxRetries != 5 || other.MaxRetries != 0 || other.TimeoutMs != 0 {
		t.Errorf("policies: %+v, %+v", policy, other)
	}
	h.Revision = 2 // as after a reconnect
	register(t, nc, h)
	if again := workers(t, nc)[0].Subscriptions[0]; again.ObserverID != observer.ObserverID {
		t.Errorf("observer id changed: %+v", again)
	}
	h.Revision, h.Subscriptions[1].Ref, h.Subscriptions[1].Group, h.Subscriptions[1].ObserverID = 3, "x", "", observer.ObserverID
	if _, err := mesh.Request[clientwire.RegisterReply](meshtest.Context(t), nc, clientwire.SubjectRegister, h); protocol.CodeOf(err) != protocol.CodeInvalidArgs {
		t.Errorf("duplicate observer id in one worker: got %v, want INVALID_ARGS", err)
	}
}

// Registration and deregistration return only after the shards of the worker's topics have
// confirmed them.
func TestRegister_WaitsForShardConfirmation(t *testing.T) {
	server := meshtest.Server(t)
	mustStart(t, server, registry.Options{})
	shard := startFakeRouter(t, server)
	nc := meshtest.Connect(t, server)
	shard.setUnavailable(true)
	answered := make(chan error, 1)
	go func() {
		_, err := mesh.Request[clientwire.RegisterReply](meshtest.Context(t), nc, clientwire.SubjectRegister, topicRequest("w1", "news", "a"))
		answered <- err
	}()
	meshtest.Eventually(t, "the record is stored", func() bool { return len(workers(t, nc)) == 1 })
	select {
	case err := <-answered:
		t.Fatalf("registration returned before the shard confirmed it: %v", err)
	default:
	}
	shard.setUnavailable(false)
	if err := <-answered; err != nil {
		t.Fatal(err)
	}
	if w, _ := shard.last(); w.ID != "w1" || len(w.Subscriptions) != 1 || w.KVRevision == 0 {
		t.Errorf("shard received %+v", w)
	}
	register(t, nc, routeRequest("w2", execution, "a"))
	if _, n := shard.last(); n != 1 {
		t.Error("a shard was contacted for a worker without topics")
	}
	request[protocol.Empty](t, nc, clientwire.SubjectDeregister, clientwire.DeregisterRequest{WorkerID: "w1"})
	if w, n := shard.last(); n != 2 || !w.Removed {
		t.Errorf("after deregistration: %+v", w)
	}
}

func TestObserverID_HasOneOwner(t *testing.T) {
	server := meshtest.Server(t)
	for _, name := range []string{"a", "b"} {
		mustStart(t, server, registry.Options{Instance: name})
	}
	startFakeRouter(t, server)
	nc, dying := meshtest.Connect(t, server), meshtest.Connect(t, server)
	if _, err := dying.Subscribe(clientwire.WorkerSubject("w0", clientwire.VerbProbe), func(m *nats.Msg) { m.Respond(nil) }); err != nil {
		t.Fatal(err)
	}
	register(t, dying, topicRequest("w0", "news", "a"))

	// Exactly one of several concurrent workers gets a new id, whichever registry they use.
	const n = 8
	var group sync.WaitGroup
	took := make([]bool, n)
	for i := range n {
		group.Go(func() {
			r := register(t, nc, topicRequest("w"+strconv.Itoa(i+1), "news", "fresh"))
			took[i] = len(r.Subscriptions) == 1
			if !took[i] && (len(r.Refused) != 1 || r.Refused[0].Error.Code != protocol.CodeObserverIDConflict) {
				t.Errorf("%+v", r)
			}
		})
	}
	group.Wait()
	if i := slices.Index(took, true); i < 0 || slices.Contains(took[i+1:], true) {
		t.Errorf("accepted = %v, want exactly one", took)
	}

	other, same := topicRequest("w20", "news", "a"), topicRequest("w21", "news", "a")
	same.Name = "host/w0"
	for _, h := range []clientwire.RegisterRequest{other, same} {
		if r := register(t, nc, h); len(r.Refused) != 1 || !strings.Contains(r.Refused[0].Error.Message, "host/w0") {
			t.Errorf("while the owner is connected: %+v, want a conflict", r)
		}
	}
	dying.Close() // simulates a crash
	same.Revision, other.Revision = 2, 2
	meshtest.Eventually(t, "NATS detects the disconnect", func() bool { return !responds(nc, "w0") })
	if r := register(t, nc, other); len(r.Refused) != 1 {
		t.Errorf("another worker got the id of a crashed worker: %+v", r)
	}
	if r := register(t, nc, same); len(r.Subscriptions) != 1 {
		t.Errorf("restarted worker was refused: %+v", r)
	}
	request[protocol.Empty](t, nc, clientwire.SubjectDeregister, clientwire.DeregisterRequest{WorkerID: "w21"})
	other.Revision = 3
	if r := register(t, nc, other); len(r.Refused) != 1 || !strings.Contains(r.Refused[0].Error.Message, "until") {
		t.Errorf("another worker got a reserved id: %+v", r)
	}
}

func responds(nc *nats.Conn, worker string) bool {
	_, err := nc.Request(clientwire.WorkerSubject(worker, clientwire.VerbProbe), nil, 100*time.Millisecond)
	return !errors.Is(err, nats.ErrNoResponders)
}

// Removed workers must not reappear when NATS rebuilds its state from disk
// after a crash.
func TestRemovedRecords_StayRemovedAfterNATSCrash(t *testing.T) {
	dir, crashed := t.TempDir(), t.TempDir()
	server, err := natsserver.Start(meshtest.Context(t), natsserver.Options{DataDir: dir, Port: -1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := server.Stop(meshtest.Context(t)); err != nil {
			t.Error(err)
		}
	})
	nc := meshtest.Connect(t, server)
	mustStart(t, server, registry.Options{})
	register(t, nc, routeRequest("stays", execution, "a"))
	left := routeRequest("left", execution, "a")
	for left.Revision = range uint64(70) { // more revisions than the bucket retains
		register(t, nc, left)
	}
	request[protocol.Empty](t, nc, clientwire.SubjectDeregister, clientwire.DeregisterRequest{WorkerID: "left", Revision: left.Revision})
	// Copy only the streams, because the running server replaces its high-water file at any time.
	if err := os.CopyFS(filepath.Join(crashed, "jetstream", "$G"), os.DirFS(filepath.Join(dir, "jetstream", "$G"))); err != nil {
		t.Fatal(err)
	}
	second, err := natsserver.Start(meshtest.Context(t), natsserver.Options{DataDir: crashed, Port: -1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := second.Stop(meshtest.Context(t)); err != nil {
			t.Error(err)
		}
	})
	mustStart(t, second, registry.Options{})
	nc = meshtest.Connect(t, second)
	if listed := workers(t, nc); len(listed) != 1 || listed[0].ID != "stays" {
		t.Errorf("unexpected workers after the crash: %+v", listed)
	}
}
