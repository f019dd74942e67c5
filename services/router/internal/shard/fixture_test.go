package shard

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/telemetry/latency"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/staging/limits"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
	"github.com/waybill-mq/waybill/services/router/invariant"
)

func TestMain(m *testing.M) {
	invariant.Enable()
	meshtest.Main(m)
}

// longTimeout keeps leases and deliveries from expiring on a slow machine.
const longTimeout = time.Hour

// fixture runs a real shard on an embedded NATS server, without a registry or any other service.
type fixture struct {
	*Handle

	t      *testing.T
	conn   *nats.Conn
	tracer *tracing.Tracer
	lastID byte

	configure func(*Env)   // applies from the next call of open; may be nil
	gate      *format.Gate // likewise
}

// newFixture opens an empty shard that closes when the test ends. tracer may be nil.
func newFixture(t *testing.T, tracer *tracing.Tracer) *fixture {
	t.Helper()
	f := &fixture{t: t, conn: meshtest.Connect(t, meshtest.Server(t)), tracer: tracer}
	f.open()
	t.Cleanup(f.stop)
	return f
}

func (f *fixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

type unrestrictedUsers struct{}

func (unrestrictedUsers) Get(_ context.Context, name string) (*wire.User, error) {
	return &wire.User{Name: name}, nil
}

func (unrestrictedUsers) Reservation(string) (string, bool) { return "", false }

func (unrestrictedUsers) HasRestrictedUsers(string, string) bool { return false }

// newEnv returns the dependencies of a shard, except for the lease manager.
func (f *fixture) newEnv() *Env {
	log := slog.New(slog.DiscardHandler)
	env := &Env{
		StallThreshold: time.Minute, SummaryBytes: 1 << 20, DepthSlots: make(chan struct{}, 1), Parser: fakeParser{}, Users: unrestrictedUsers{}, Loads: ledger.NewLoadReporter(),
		Instance: "test", Inbox: nats.NewInbox(), WorkerInbox: workers.Inbox(nats.NewInbox()), Log: log, Conn: f.conn, Clock: clock.New(), Tracer: f.tracer,
		Replier: publish.NewReplier(f.conn, log), Depths: new(brokerpool.DepthCache), HandoverTargets: new(Targets),
		Limits:     limits.NewEnforcer(limits.Limits{}, 0),
		Superseded: new(atomic.Uint64), ShardTasks: new(sync.WaitGroup), Latencies: latency.NewRecorder(),
	}
	env.Builtin = builtin.New(protocol.DurabilityMemory, env.HandoverTargets.Of)
	env.Brokers = brokerpool.New(brokerpool.Options{
		Conn: f.conn, Log: log, OnChange: func(*brokerpool.Placement) {}, WantedRevision: func() uint64 { return 0 },
	})
	f.must(env.Brokers.Open(f.t.Context(), wire.Placement{Adapter: protocol.BrokerBuiltin}))
	view := workers.NewView(workers.Options{
		Conn: f.conn, Log: log, Clock: env.Clock, Instance: env.Instance, Inbox: env.WorkerInbox,
		ShardCount: func() int { return 1 }, OnSettings: func() {},
	})
	env.Workers, env.Presence, env.Settings, env.Definitions = view.Workers, view.Presence, view.Settings, view.Definitions
	return env
}

// open acquires the lease and opens the shard with new dependencies, like a router that starts.
func (f *fixture) open() {
	f.t.Helper()
	const service = "router"
	env := f.newEnv()
	if f.configure != nil {
		f.configure(env)
	}
	h := NewHandle(env, shardmap.Name(service, 0), 0, false)
	env.Leases = lease.NewManager(lease.Options{
		Conn: f.conn, Service: service, Ledgers: 1, Instance: env.Instance, Lease: longTimeout, Memory: true,
		Open: func(ctx context.Context, name string) (lease.Handle, error) {
			return leasedHandle{h}, h.Open(ctx, ledger.Options{Conn: f.conn, Stream: shardmap.StreamName(service, 0), Name: name, Gate: f.gate})
		},
	})
	f.must(env.Leases.Start(meshtest.Context(f.t)))
	f.Handle = h
}

// leasedHandle adapts a Handle to lease.Handle.
type leasedHandle struct{ *Handle }

func (h leasedHandle) Stop(ctx context.Context) error { return h.Handle.Stop(ctx, false) }

// stop commits the pending records, closes the shard and releases its lease. It is idempotent.
func (f *fixture) stop() {
	f.t.Helper()
	f.must(f.env.Leases.Stop(meshtest.Context(f.t)))
	f.env.ShardTasks.Wait()
}

// reopen replaces the shard with one that has only the state in the ledger.
func (f *fixture) reopen() {
	f.t.Helper()
	f.stop()
	f.open()
}

// run calls do on the shard's goroutine after all earlier events, and waits for it.
func (f *fixture) run(do func(sh *shard)) {
	f.t.Helper()
	f.must(f.Exec(meshtest.Context(f.t), func() { do(f.shard) }))
}

func (f *fixture) newInbox() *nats.Subscription {
	f.t.Helper()
	sub, err := f.conn.SubscribeSync(nats.NewInbox())
	f.must(err)
	return sub
}

func (f *fixture) receive(sub *nats.Subscription) *nats.Msg {
	f.t.Helper()
	m, err := sub.NextMsg(meshtest.Timeout)
	f.must(err)
	return m
}

// publish submits a message and returns its id and the shard's reply.
func (f *fixture) publish(queueName, body string) (id protocol.MessageID, reply string) {
	f.t.Helper()
	f.lastID++
	id, replies := protocol.MessageID{f.lastID}, f.newInbox()
	f.must(f.Submit(&publish.Request{
		Message: message.Message{ID: id, PublishedAt: time.Now().UnixNano(), Body: []byte(body)},
		Route:   &publish.Route{Queue: queueName}, Reply: replies.Subject, Size: int64(len(body)),
	}))
	return id, string(f.receive(replies).Data)
}

// subscribe adds a worker with a concurrency of 1 and returns the subscription for its deliveries.
func (f *fixture) subscribe(queueName string) *nats.Subscription {
	f.t.Helper()
	deliveries := f.newInbox()
	f.SyncConsumers(&workers.Worker{ID: "w", Name: "w"}, "", []wire.Subscription{{
		ID: "s", Worker: "w", Queue: queueName, Deliver: deliveries.Subject, Concurrency: 1, TimeoutMs: longTimeout.Milliseconds(),
	}})
	return deliveries
}

// acknowledge sends an empty reply to a delivery and waits until the shard has handled it.
func (f *fixture) acknowledge(delivery *nats.Msg) {
	f.t.Helper()
	f.HandleOutcome(&nats.Msg{Subject: delivery.Reply})
	f.run(func(*shard) {})
}

// counts holds the depths and counters of a queue that the tests compare.
type counts struct {
	ready, inFlight                    int64
	published, acknowledged, discarded uint64
}

func (f *fixture) wantCounts(when, queueName string, want counts) {
	f.t.Helper()
	infos, err := f.ListQueues(meshtest.Context(f.t), wire.QueuesRequest{Queue: queueName})
	f.must(err)
	if len(infos) != 1 {
		f.t.Fatalf("%s: got %d queues named %s, want 1", when, len(infos), queueName)
	}
	q := infos[0]
	got := counts{
		ready: q.Ready, inFlight: q.InFlight, published: q.Counters[ledger.Published.String()],
		acknowledged: q.Counters[ledger.Acknowledged.String()], discarded: q.Counters[ledger.Discarded.String()],
	}
	if got != want {
		f.t.Errorf("%s %s: got %+v, want %+v", queueName, when, got, want)
	}
}

// fakeParser refuses all follow-ups.
type fakeParser struct{}

func (fakeParser) ParseFollowUps(string, []byte) ([]publish.Request, error) {
	return nil, errors.ErrUnsupported
}

func (fakeParser) ParseEnding(execution string, e clientwire.Ending) (parsed publish.Ending, _ error) {
	if m := e.Final; m != nil {
		parsed.Final = &publish.Request{Message: message.Message{ID: uuid.New(), Body: m.Data}, Route: &publish.Route{Queue: scope.ScopedName(execution, m.Route)}}
	}
	return parsed, nil
}
