package workers

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/nats/natsserver"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

func TestMain(m *testing.M) { meshtest.Main(m) }

// fakeShard records the updates that it receives.
type fakeShard struct{ updates []string }

func (s *fakeShard) addf(format string, args ...any) {
	s.updates = append(s.updates, fmt.Sprintf(format, args...))
}
func (s *fakeShard) SyncConsumers(w *Worker, _ string, subs []wire.Subscription) {
	s.addf("%s has %d consumers", w.ID, len(subs))
}
func (s *fakeShard) SyncJobWorker(w JobWorker) {
	s.addf("%s has %d functions", w.Worker.ID, len(w.Functions))
}
func (s *fakeShard) SyncRouteWorker(w RouteWorker) {
	s.addf("%s has %d routes", w.Worker.ID, len(w.Subscriptions))
}
func (s *fakeShard) RegistryLoaded()             { s.addf("loaded") }
func (s *fakeShard) WorkerLost(w *Worker)        { s.addf("%s lost", w.ID) }
func (s *fakeShard) WorkerReconnected(w *Worker) { s.addf("%s reconnected", w.ID) }
func (s *fakeShard) SettingsChanged()            { s.addf("settings") }

func (*fakeShard) ApplyDeclarations(*wire.DefinitionsPage) {}

func (s *fakeShard) ApplyDefinition(name string, d *protocol.QueueOptions) {
	s.addf("%s defined: %t", name, d != nil)
}

// expect checks and clears the recorded updates.
func (s *fakeShard) expect(t *testing.T, want ...string) {
	t.Helper()
	if !slices.Equal(s.updates, want) {
		t.Errorf("got updates %q, want %q", s.updates, want)
	}
	s.updates = nil
}

// newTestView returns a view of a mesh whose only shard is attached.
func newTestView(conn *nats.Conn) (*View, *fakeShard) {
	v, shard := NewView(Options{
		Conn: conn, Log: slog.New(slog.DiscardHandler), Clock: clock.New(), Instance: "self", Inbox: "probes",
		ShardCount: func() int { return 1 }, OnSettings: func() {},
	}), new(fakeShard)
	v.Attach(0, shard)
	return v, shard
}

func connect(t *testing.T) *nats.Conn {
	t.Helper()
	server, err := natsserver.Start(t.Context(), natsserver.Options{DataDir: t.TempDir(), Port: -1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := server.Stop(context.Background()); err != nil {
			t.Error(err)
		}
	})
	conn, err := nats.Connect(server.URL(), nats.Timeout(time.Minute))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(conn.Close)
	return conn
}

// serve replies to the requests on subject with the result of h.
func serve[Q, R any](t *testing.T, conn *nats.Conn, subject string, h func(Q) R) {
	t.Helper()
	_, err := conn.Subscribe(subject, func(m *nats.Msg) {
		var q Q
		errDecode := json.Unmarshal(m.Data, &q)
		body, errEncode := json.Marshal(h(q))
		if err := errors.Join(errDecode, errEncode, m.Respond(body)); err != nil {
			t.Error(err)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestView_SendsShardsOnlyTheirOwnSubscriptions(t *testing.T) {
	v, first := newTestView(nil)
	v.opts.ShardCount = func() int { return 2 }
	var queues [2]string
	for i := range 20 {
		queues[shardmap.Index(strconv.Itoa(i), 2)] = strconv.Itoa(i)
	}
	v.Workers.apply(workerRecord(1, queues[1]))
	first.expect(t)
	second := new(fakeShard)
	v.Attach(1, second)
	second.expect(t, "w has 1 consumers")
	v.Workers.apply(workerRecord(2, queues[0]))
	first.expect(t, "w has 1 consumers")
	second.expect(t, "w has 0 consumers")
}

func TestView_DetachIgnoresReplacedShard(t *testing.T) {
	v, old := newTestView(nil)
	reopened := new(fakeShard)
	v.Attach(0, reopened)
	v.Detach(0, old)
	v.Definitions.Apply("q", &protocol.QueueOptions{}, 1)
	if !v.Workers.Sync(0, &wire.WorkerChanged{Worker: workerRecord(1, "a")}) {
		t.Error("attached shard: got false from Sync, want true")
	}
	reopened.expect(t, "q defined: true", "w has 1 consumers")
	v.Detach(0, reopened)
	v.Definitions.Apply("q", nil, 2)
	if v.Workers.Sync(0, &wire.WorkerChanged{Worker: workerRecord(2)}) {
		t.Error("detached shard: got true from Sync, want false")
	}
	reopened.expect(t)
	old.expect(t)
}

func TestWorkerCache_OlderRecordDoesNotRestoreRemovedWorker(t *testing.T) {
	v, shard := newTestView(nil)
	w := workerRecord(1)
	w.Functions = []clientwire.ServedFunction{{Deliver: wire.DeliverSubject("local", "f")}, {}}
	v.Workers.apply(w)
	w.KVRevision = 2
	v.Workers.apply(w)
	shard.expect(t, "w has 1 functions")
	v.Workers.apply(wire.Worker{ID: w.ID, KVRevision: 3, Removed: true})
	v.Workers.apply(w)
	shard.expect(t, "w has 0 functions")
}

func TestWorkerCache_RefreshReadsAllPages(t *testing.T) {
	conn := connect(t)
	v, shard := newTestView(conn)
	if err := v.Workers.refresh(t.Context()); err == nil || v.Workers.Loaded() || v.Workers.RefreshedSince(0) {
		t.Fatalf("without a registry: got %v, want an error and an unloaded cache", err)
	}
	serve(t, conn, wire.OpWorkers.Subject, func(q wire.WorkersRequest) wire.WorkersPage {
		return wire.WorkersPage{Workers: []wire.Worker{{ID: q.After + "w"}}, More: q.After == "", Settings: &wire.Settings{Revision: 4}}
	})
	before := v.opts.Clock.Now()
	if err := errors.Join(v.Workers.refresh(t.Context()), v.Workers.refresh(t.Context())); err != nil {
		t.Fatal(err)
	}
	shard.expect(t, "settings", "loaded")
	if got := len(v.Workers.All()); got != 2 {
		t.Errorf("got %d workers, want 2", got)
	}
	if !v.Workers.RefreshedSince(before) || v.Workers.RefreshedSince(v.opts.Clock.Now()) {
		t.Error("want RefreshedSince to hold only for times before the refresh")
	}
}

func TestWorkerCache_RefreshStopsAtMatchingDigest(t *testing.T) {
	conn := connect(t)
	v, _ := newTestView(conn)
	var revision, requests atomic.Uint64
	serve(t, conn, wire.OpWorkers.Subject, func(q wire.WorkersRequest) wire.WorkersPage {
		requests.Add(1)
		all := []wire.Worker{{ID: "a", KVRevision: 1}, {ID: "b", KVRevision: revision.Load()}}
		var digest wire.WorkersDigest
		digest.Add(&all[0])
		digest.Add(&all[1])
		if q.After == "" {
			return wire.WorkersPage{Workers: all[:1], More: true, Digest: digest.String()}
		}
		return wire.WorkersPage{Workers: all[1:], Digest: digest.String()}
	})
	for i, step := range []struct{ revision, want uint64 }{{2, 2}, {2, 1}, {3, 2}} {
		revision.Store(step.revision)
		err := v.Workers.refresh(t.Context())
		if got := requests.Swap(0); err != nil || got != step.want {
			t.Errorf("refresh %d: got %d requests and the error %v, want %d and nil", i, got, err, step.want)
		}
	}
}

func TestWorkerCache_NewShardWaitsForRefreshAfterGap(t *testing.T) {
	conn := connect(t)
	v, first := newTestView(conn)
	serve(t, conn, wire.OpWorkers.Subject, func(wire.WorkersRequest) wire.WorkersPage { return wire.WorkersPage{} })
	refresh := func() {
		if err := v.Workers.refresh(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	refresh()
	first.expect(t, "loaded")
	second := new(fakeShard)
	v.Attach(1, second)
	second.expect(t, "loaded")
	for _, gap := range []func(){v.Workers.recordGap, func() { v.Detach(0, first) }} {
		v.Detach(1, second)
		gap()
		v.Attach(1, second)
		second.expect(t)
		if v.Workers.Loaded() {
			t.Error("got a loaded cache while a shard waits")
		}
		refresh()
		second.expect(t, "loaded")
	}
	first.expect(t)
}

func TestDefinitions_AreUnavailableUntilLoaded(t *testing.T) {
	conn := connect(t)
	v, shard := newTestView(conn)
	expect := func(name string, want protocol.Code) {
		t.Helper()
		if _, err := v.Definitions.Get(name); (err == nil) != (want == "") || err != nil && protocol.CodeOf(err) != want {
			t.Errorf("%s: got %v, want code %q", name, err, want)
		}
	}
	if err := v.Definitions.refresh(t.Context()); err == nil {
		t.Error("without a registry: got nil, want an error")
	}
	expect("q", protocol.CodeUnavailable)
	serve(t, conn, wire.OpDefinitions.Subject, func(q wire.DefinitionsRequest) wire.DefinitionsPage {
		return wire.DefinitionsPage{Revision: 1, Queues: []wire.DefinedQueue{{Queue: q.After + "q"}}, More: q.After == ""}
	})
	if err := v.Definitions.refresh(t.Context()); err != nil {
		t.Fatal(err)
	}
	shard.expect(t, "q defined: true", "qq defined: true", protocol.DefaultQueue+" defined: true")
	expect("qq", "")
	expect("other", protocol.CodeNotFound)
}

func TestDefinitions_StaleListingKeepsNewerChange(t *testing.T) {
	v, shard := newTestView(nil)
	v.Definitions.Apply("q", &protocol.QueueOptions{}, 5)
	if err := v.Definitions.applyAll(&wire.DefinitionsPage{Revision: 4}); err == nil {
		t.Error("stale listing: got nil, want an error")
	}
	shard.expect(t, "q defined: true", protocol.DefaultQueue+" defined: true")
	if err := v.Definitions.applyAll(&wire.DefinitionsPage{Revision: 6}); err != nil {
		t.Fatal(err)
	}
	shard.expect(t, "q defined: false")
}

func TestSuspectSlot_HoldsOneReservation(t *testing.T) {
	var slot SuspectSlot
	expect := func(when string, now int64, want bool) {
		t.Helper()
		if got := slot.Reserve(now); got != want {
			t.Errorf("%s: got %t, want %t", when, got, want)
		}
	}
	expect("first call", 1, false)
	expect("free", SuspectPoll, true)
	expect("reserved", SuspectPoll+suspectReservation-1, false)
	expect("expired", SuspectPoll+suspectReservation, true)
	slot.Renew(2 * suspectReservation)
	expect("renewed", 3*suspectReservation-1, false)
	slot.Release(2 * suspectReservation)
	expect("released", 2*suspectReservation, true)
}

func TestWorkerCache_AppliesReservationsOfOtherRouters(t *testing.T) {
	for text, want := range map[string]int64{"w other": suspectReservation, "w ended": suspectReservation, "w other ended": suspectHandoff} {
		synctest.Test(t, func(t *testing.T) {
			v, _ := newTestView(nil)
			v.Workers.apply(wire.Worker{ID: "w"})
			v.Workers.handleSuspect(&nats.Msg{Data: []byte(text)})
			if got := v.Workers.Worker("w").Suspect.until.Load() - v.Workers.opts.Clock.Now(); got != want {
				t.Errorf("%q: reserved for %v, want %v", text, time.Duration(got), time.Duration(want))
			}
		})
	}
}

func TestRefresher_RetriesSoonAfterFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		r, start := newRefresher(), time.Now()
		var got []time.Duration
		r.run(ctx, slog.New(slog.DiscardHandler), func(context.Context) error {
			switch got = append(got, time.Since(start)); len(got) {
			case 1:
				return errors.New("timeout")
			case 2:
				r.trigger()
			case 4:
				cancel()
			}
			return nil
		})
		if want := []time.Duration{0, refreshRetryDelay, refreshRetryDelay, refreshRetryDelay + refreshInterval}; !slices.Equal(got, want) {
			t.Errorf("got refreshes at %v, want %v", got, want)
		}
	})
}

func TestJobNamespace_MatchesByIDInWorkerMode(t *testing.T) {
	w, foreign := &JobWorker{Namespace: "own"}, clientwire.FunctionSpec{Namespace: "other", ID: "f"}
	if n := (JobNamespace{}); n.Key(foreign) != foreign || !n.Accepts(w, foreign) {
		t.Errorf("default: got key %v, want %v and acceptance of every namespace", n.Key(foreign), foreign)
	}
	n := JobNamespace{OfWorker: true}
	if n.Key(foreign) != (clientwire.FunctionSpec{ID: "f"}) || n.Accepts(w, foreign) || !n.Accepts(w, clientwire.FunctionSpec{Namespace: "own"}) {
		t.Errorf("worker mode: got key %v, want the id alone and acceptance of the worker's namespace only", n.Key(foreign))
	}
}

func TestInbox_AcceptsRepliesOnlyFromWorkersUser(t *testing.T) {
	const in = Inbox("_INBOX.r")
	for subject, want := range map[string]Reply{
		"_INBOX.r.w":                                {Worker: "w"},
		"_INBOX.r.w.router-01.7":                    {Worker: "w", Shard: "router-01", Requested: 7},
		"_REPLY.alice._INBOX.r.alice/w":             {Worker: "alice/w"},
		"_REPLY.alice._INBOX.r.alice/w.router-01.7": {Worker: "alice/w", Shard: "router-01", Requested: 7},
	} {
		if got, ok := in.Parse(subject); !ok || got != want {
			t.Errorf("%s: got %+v, %t, want %+v", subject, got, ok, want)
		}
	}
	for _, subject := range []string{
		"_REPLY.bob._INBOX.r.alice/w", "_REPLY.bob._INBOX.r.alice/w.router-01.7", "_REPLY.bob._INBOX.r.w",
		"_REPLY.bob._INBOX.r.actions.router-01.7", "_REPLY.bob._INBOX.r.bob/w.router-01.x", "_INBOX.r.alice/w",
	} {
		if got, ok := in.Parse(subject); ok {
			t.Errorf("%s: got %+v, want a rejection", subject, got)
		}
	}
}
