// Package jslogtest starts NATS servers and creates the stream for tests of logs and ledgers.
package jslogtest

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// testTimeout keeps a test from hanging.
const testTimeout = 3 * time.Minute

// StreamName is the stream that holds the ledgers of the service "test".
const StreamName = "WAYBILL_TEST"

// RunServer starts a NATS server that stores its data in dir and stops when the test ends.
func RunServer(t testing.TB, dir string, change ...func(*server.Options)) *server.Server {
	t.Helper()
	o := &server.Options{Host: "127.0.0.1", Port: -1, JetStream: true, StoreDir: dir, NoSigs: true, NoLog: true, SyncAlways: true, MaxPayload: 8 << 20}
	for _, f := range change {
		f(o)
	}
	s, err := server.NewServer(o)
	if err != nil {
		t.Fatal(err)
	}
	s.Start()
	t.Cleanup(func() { StopServer(s) })
	if !s.ReadyForConnections(testTimeout) {
		t.Fatal("the server is not ready")
	}
	return s
}

// StopServer shuts s down and waits for it.
func StopServer(s *server.Server) {
	s.Shutdown()
	s.WaitForShutdown()
}

// Connect returns a connection without a reconnect buffer, so that the client does not resend old
// log writes after it reconnects.
func Connect(t testing.TB, address string) *nats.Conn {
	t.Helper()
	nc, err := nats.Connect(address, nats.Timeout(testTimeout), nats.ReconnectBufSize(-1), nats.MaxReconnects(-1), nats.ReconnectWait(20*time.Millisecond))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	return nc
}

// ConnectWithRetry connects to a server that may still be starting.
func ConnectWithRetry(t *testing.T, address string) *nats.Conn {
	t.Helper()
	nc, err := nats.Connect(address, nats.Timeout(testTimeout), nats.ReconnectBufSize(-1), nats.MaxReconnects(-1), nats.ReconnectWait(20*time.Millisecond), nats.RetryOnFailedConnect(true))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	deadline := time.NewTimer(testTimeout)
	defer deadline.Stop()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for !nc.IsConnected() {
		select {
		case <-tick.C:
		case <-deadline.C:
			t.Fatal("not connected")
		}
	}
	return nc
}

// MakeStream creates the stream for the test ledgers.
func MakeStream(t testing.TB, nc *nats.Conn) jetstream.Stream {
	t.Helper()
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	s, err := js.CreateOrUpdateStream(ctx, jetstream.StreamConfig{
		Name: StreamName, Subjects: []string{"wb.log.test.*"}, AllowDirect: true, DenyDelete: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// RunCluster starts three servers. Each binds a free cluster port and dials the servers before it.
func RunCluster(t *testing.T, change ...func(*server.Options)) []*server.Server {
	t.Helper()
	// JetStream takes the cluster's size from the number of routes, so the servers that have not
	// started are listed with ports on which nothing listens.
	addresses := []string{"127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"}
	servers := make([]*server.Server, len(addresses))
	for i := range servers {
		join := func(o *server.Options) {
			o.ServerName, o.Cluster = fmt.Sprint("n", i), server.ClusterOpts{Name: "c", Host: "127.0.0.1", Port: server.RANDOM_PORT}
			for _, address := range addresses {
				o.Routes = append(o.Routes, &url.URL{Scheme: "nats", Host: address})
			}
		}
		servers[i] = RunServer(t, t.TempDir(), append([]func(*server.Options){join}, change...)...)
		addresses[i] = servers[i].ClusterAddr().String()
	}
	return servers
}

// MakeReplicatedStream creates the test stream, retrying until the cluster has formed.
func MakeReplicatedStream(t *testing.T, nc *nats.Conn) {
	t.Helper()
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for {
		attempt, stop := context.WithTimeout(ctx, time.Second)
		_, err := js.CreateStream(attempt, jetstream.StreamConfig{
			Name: StreamName, Subjects: []string{"wb.log.test.*"}, Replicas: 3, AllowDirect: true, DenyDelete: true,
		})
		stop()
		if err == nil {
			return
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			t.Fatal(err)
		}
	}
}

// DropWrites makes a stream behave like one whose leader is stepping down: its writes receive no
// reply. The returned function waits for such a write, and then makes the stream accept writes again.
func DropWrites(t testing.TB, nc *nats.Conn, stream string) (awaitAndRestore func()) {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	js, err := jetstream.New(nc)
	check(err)
	s, err := js.Stream(ctx, stream)
	check(err)
	original := s.CachedInfo().Config
	writes, err := nc.SubscribeSync(original.Subjects[0])
	check(err)
	changed := original
	changed.Subjects = []string{"unused"}
	_, err = js.UpdateStream(ctx, changed)
	check(err)
	return func() {
		t.Helper()
		_, err := writes.NextMsgWithContext(ctx)
		check(err)
		_, err = js.UpdateStream(ctx, original)
		check(errors.Join(err, writes.Unsubscribe())) // any earlier, a write would fail with "no responders"
	}
}
