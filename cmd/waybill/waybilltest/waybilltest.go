// Package waybilltest runs a real mesh inside a test process:
//
//	func TestOrders(t *testing.T) {
//		mesh := waybilltest.Start(t)
//		c := mesh.Connect()
//		…
//	}
//
// The package belongs to the module of the waybill command. A program that imports only the SDK
// does not depend on the server.
package waybilltest

import (
	"cmp"
	"context"
	"io"
	"log/slog"
	"math"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/cmd/waybill/up"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// timeout limits each wait of this package. It is long because test machines are often busy.
const timeout = time.Minute

// Mesh is a mesh that stops when its test ends. Its methods fail the test on an error, so call them
// from the test's goroutine.
type Mesh struct {
	// NATS is the URL for clients, and HTTP is the URL of the HTTP API and the console.
	NATS, HTTP string

	t     testing.TB
	admin *nats.Conn
}

// Start starts a mesh on the builtin broker and returns when it is ready. The mesh has two shards,
// free loopback ports and a temporary data directory, and does not fsync each publish. Its warnings
// go to the test's output. Tests may start meshes in parallel.
//
// Each configure function can change these options, for example to enable authentication.
func Start(t testing.TB, configure ...func(*up.Options)) *Mesh {
	t.Helper()
	o := up.Options{Data: t.TempDir(), Listen: "127.0.0.1:0", HTTP: "127.0.0.1:0", Shards: 2, Sync: up.Sync(time.Hour), Logger: newLogger(t)}
	for _, f := range configure {
		f(&o)
	}
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	running, err := up.Start(ctx, o)
	if err != nil {
		t.Fatalf("waybilltest: failed to start the mesh: %v", err)
	}
	cleanUp(t, "stop the mesh", running.Stop)
	nc, err := mesh.Connect(ctx, running.InProcess())
	if err != nil {
		t.Fatalf("waybilltest: failed to connect to the mesh: %v", err)
	}
	t.Cleanup(nc.Close)
	return &Mesh{NATS: running.NATS(), HTTP: running.HTTP(), t: t, admin: nc}
}

// Connect returns a new client that is closed when the test ends. Handlers that still run at that
// time are canceled immediately, unless opts include client.DrainTimeout.
func (m *Mesh) Connect(opts ...client.Option) *client.Client {
	m.t.Helper()
	defaults := []client.Option{client.Logger(newLogger(m.t)), client.DrainTimeout(0)}
	c, err := client.Connect(m.t.Context(), m.NATS, append(defaults, opts...)...)
	if err != nil {
		m.t.Fatalf("waybilltest: failed to connect to the mesh: %v", err)
	}
	cleanUp(m.t, "close the client", c.Close)
	return c
}

// Serve points an application at the mesh, runs its worker until the test ends, and returns when the worker is ready.
// Handlers that still run at the end are canceled immediately, unless opts include app.DrainTimeout. The application's
// settings are then restored, so tests can share an application unless they run in parallel.
func (m *Mesh) Serve(a *app.App, opts ...app.RunOption) {
	m.t.Helper()
	if err := a.Close(m.t.Context()); err != nil { // it may be connected to another mesh
		m.t.Fatalf("waybilltest: failed to close the application: %v", err)
	}
	address, auth, logger := a.Address, a.Auth, a.Logger
	m.t.Cleanup(func() { a.Address, a.Auth, a.Logger = address, auth, logger })
	a.Address, a.Auth, a.Logger = m.NATS, cmp.Or(auth, &natsauth.Options{}), cmp.Or(logger, newLogger(m.t))
	cleanUp(m.t, "close the application", a.Close)

	ready, stopped := make(chan struct{}), make(chan error, 1)
	defaults := []app.RunOption{app.DrainTimeout(0), app.WithoutSignals(), app.OnReady(func() { close(ready) })}
	go func() { stopped <- a.Run(m.t.Context(), append(defaults, opts...)...) }()
	select {
	case <-ready:
		cleanUp(m.t, "stop the worker", func(context.Context) error { return <-stopped })
	case err := <-stopped:
		m.t.Fatalf("waybilltest: failed to start the worker: %v", err)
	}
}

// AwaitDeadLetters waits up to one minute until the mesh has at least n dead letters. It returns all
// of them with their payloads, oldest first.
func (m *Mesh) AwaitDeadLetters(n int) []protocol.DeadLetter {
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), timeout)
	defer cancel()
	poll := time.NewTicker(10 * time.Millisecond)
	defer poll.Stop()
	for {
		page, err := admin.DeadLetters(ctx, m.admin, admin.DeadLetterQuery{Payloads: math.MaxInt})
		if err == nil && len(page.DeadLetters) >= n {
			return page.DeadLetters
		}
		select {
		case <-poll.C:
		case <-ctx.Done():
			m.t.Fatalf("waybilltest: got %d dead letters after %v, want %d (last error: %v)", len(page.DeadLetters), timeout, n, err)
		}
	}
}

// cleanUp calls stop when the test ends and reports its error.
func cleanUp(t testing.TB, action string, stop func(context.Context) error) {
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		if err := stop(ctx); err != nil {
			t.Errorf("waybilltest: failed to %s: %v", action, err)
		}
	})
}

// newLogger returns a logger that writes warnings to the test's output until the test ends.
func newLogger(t testing.TB) *slog.Logger {
	out := &output{w: t.Output()}
	t.Cleanup(out.detach)
	return slog.New(slog.NewTextHandler(out, &slog.HandlerOptions{Level: slog.LevelWarn}))
}

// output protects a test's output, which panics if it is written after the test. NATS can still run
// a connection's callbacks after Close has returned.
type output struct {
	mu sync.Mutex
	w  io.Writer
}

// Write implements io.Writer.
func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.w.Write(p)
}

func (o *output) detach() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.w = io.Discard
}
