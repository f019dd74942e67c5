// Package jslogtest starts NATS servers and creates the stream for tests of logs and ledgers.
package jslogtest

import (
	"context"
	"fmt"
	"net"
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

// RunCluster starts three servers.
func RunCluster(t *testing.T, change ...func(*server.Options)) []*server.Server {
	t.Helper()
	routes := make([]*url.URL, 0, 3)
	ports := make([]int, 0, 3)
	for range 3 {
		l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		addr, ok := l.Addr().(*net.TCPAddr)
		_ = l.Close()
		if !ok {
			t.Fatalf("got listener address %T, want *net.TCPAddr", l.Addr())
		}
		ports = append(ports, addr.Port)
		routes = append(routes, &url.URL{Scheme: "nats", Host: fmt.Sprintf("127.0.0.1:%d", addr.Port)})
	}
	servers := make([]*server.Server, 3)
	for i := range servers {
		o := &server.Options{
			ServerName: fmt.Sprint("n", i), Host: "127.0.0.1", Port: -1, JetStream: true, StoreDir: t.TempDir(), NoSigs: true, NoLog: true,
			SyncAlways: true, Cluster: server.ClusterOpts{Name: "c", Host: "127.0.0.1", Port: ports[i]}, Routes: routes, MaxPayload: 8 << 20,
		}
		for _, f := range change {
			f(o)
		}
		s, err := server.NewServer(o)
		if err != nil {
			t.Fatal(err)
		}
		s.Start()
		t.Cleanup(func() { StopServer(s) })
		servers[i] = s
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
