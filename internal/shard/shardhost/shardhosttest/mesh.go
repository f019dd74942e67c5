// Package shardhosttest provides a test environment for the retry and dlq services: a real NATS
// server and a fake router that sends and receives handovers (transfers of messages between the
// services' logs).
package shardhosttest

import (
	"context"
	"log/slog"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/nats/natsserver"
	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Mesh is a NATS server and, after StartRouter, the shards of a fake router.
type Mesh struct {
	URL  string
	Conn *nats.Conn

	t      testing.TB
	shards shardhost.Set[*shard]
	total  int

	mu       sync.Mutex
	arrivals []Arrival
	notify   chan struct{}
}

// Arrival is a message that was handed over to a router shard.
type Arrival struct {
	At      time.Time
	Message *message.Message
	Meta    message.Meta
}

// TestMessage is a message that a router shard hands over to the shard named Dest, with the
// delivery state Meta.
type TestMessage struct {
	Dest    string
	Message *message.Message
	Meta    message.Meta
}

// Start starts a NATS server that stores its data in a temporary directory of the test.
func Start(t testing.TB) *Mesh {
	t.Helper()
	ctx := meshtest.Context(t)
	server, err := natsserver.Start(ctx, natsserver.Options{DataDir: t.TempDir(), Port: -1, Logger: Logger()})
	must(t, err)
	t.Cleanup(func() { stop(t, server.Stop) })
	conn, err := mesh.Connect(ctx, mesh.ConnectOptions{URL: server.URL(), Name: "test"})
	must(t, err)
	t.Cleanup(conn.Close)
	return &Mesh{URL: server.URL(), Conn: conn, t: t, notify: make(chan struct{}, 1)}
}

// StartRouter starts a fake router with n shards.
func (m *Mesh) StartRouter(n int) {
	m.t.Helper()
	for _, verb := range []string{shardhost.VerbPausedList, shardhost.VerbPausedOp, wire.VerbDelayedCount, wire.VerbDelayedPurge} {
		meshtest.Reply(m.t, m.Conn, wire.SubjectRouterShard+"*."+verb, protocol.Empty{}) // the router holds no delayed messages
	}
	ctx := meshtest.Context(m.t)
	conn, err := mesh.Connect(ctx, mesh.ConnectOptions{URL: m.URL, Name: "test-shards", NoBuffer: true})
	must(m.t, err)
	m.t.Cleanup(conn.Close)
	leases := lease.NewManager(lease.Options{
		Conn: conn, Service: "router", Ledgers: n, Instance: "test",
		Open: func(ctx context.Context, name string) (lease.Handle, error) {
			return m.shards.Open(ctx, ledger.Options{Conn: conn, Stream: shardmap.StreamOf(name, n), Name: name, Owner: "test"}, newShard(m, name))
		},
	})
	must(m.t, leases.Start(ctx))
	m.t.Cleanup(func() { stop(m.t, leases.Stop) })
	m.total = n
}

// HandOver hands each message over from the router shard of its queue. It returns after the
// receivers have accepted all of them.
func (m *Mesh) HandOver(messages ...TestMessage) {
	m.t.Helper()
	perShard := map[string][]TestMessage{}
	for _, p := range messages {
		name := shardmap.Name("router", shardmap.Index(p.Meta.Queue, m.total))
		perShard[name] = append(perShard[name], p)
	}
	for name, messages := range perShard {
		owner := m.shards.Get(name)
		if owner == nil {
			m.t.Fatalf("shard %s is not open", name)
		}
		err, failed := shardhost.Await(meshtest.Context(m.t), owner, func(l *shard, reply func(error)) { l.handOver(messages, reply) })
		must(m.t, failed)
		must(m.t, err)
	}
}

// Await returns the first n messages handed over to the router. It fails the test if they do not
// arrive before the test timeout.
func (m *Mesh) Await(n int) []Arrival {
	m.t.Helper()
	ctx := meshtest.Context(m.t)
	for {
		arrivals := m.Arrivals()
		if len(arrivals) >= n {
			return arrivals[:n]
		}
		select {
		case <-m.notify:
		case <-ctx.Done():
			m.t.Fatalf("router received %d messages, want %d", len(arrivals), n)
		}
	}
}

// Arrivals returns the messages handed over to the router so far.
func (m *Mesh) Arrivals() []Arrival {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clip(m.arrivals)
}

func (m *Mesh) arrived(a Arrival) {
	m.mu.Lock()
	m.arrivals = append(m.arrivals, a)
	m.mu.Unlock()
	select {
	case m.notify <- struct{}{}:
	default:
	}
}

// Message returns a message with a new ID.
func Message(body []byte, headers map[string][]string) *message.Message {
	return &message.Message{ID: uuid.Must(uuid.NewV7()), PublishedAt: time.Now().UnixNano(), Headers: headers, Body: body}
}

// Logger returns a logger that writes warnings to standard error, which go test shows when a test
// fails.
func Logger() *slog.Logger {
	return slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func stop(t testing.TB, f func(context.Context) error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), meshtest.Timeout)
	defer cancel()
	if err := f(ctx); err != nil {
		t.Error(err)
	}
}
