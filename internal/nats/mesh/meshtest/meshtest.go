// Package meshtest provides test helpers for the services and internal packages: an embedded NATS
// server, connections and polling.
package meshtest

import (
	"context"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/natsserver"
)

// Timeout keeps a test from hanging. No operation is expected to take this long.
const Timeout = 3 * time.Minute

// Context returns a context that expires after Timeout. Unlike t.Context, it can be created and
// used in cleanup functions.
func Context(t testing.TB) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	t.Cleanup(cancel)
	return ctx
}

// Server starts a NATS server that stops when the test ends.
func Server(t testing.TB) *natsserver.Server {
	t.Helper()
	s, err := natsserver.Start(Context(t), natsserver.Options{DataDir: t.TempDir(), Port: -1})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Stop(Context(t)); err != nil {
			t.Error(err)
		}
	})
	return s
}

// Connect returns a connection to s that is closed when the test ends.
func Connect(t testing.TB, s *natsserver.Server) *nats.Conn {
	t.Helper()
	nc, err := mesh.Connect(Context(t), mesh.ConnectOptions{URL: s.URL(), Name: "test"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	return nc
}

// Eventually polls until ok returns true. It fails the test after Timeout.
func Eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	ctx := Context(t)
	ticker := time.NewTicker(10 * time.Millisecond)
	defer ticker.Stop()
	for !ok() {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			t.Fatalf("timed out waiting for: %s", what)
		}
	}
}
