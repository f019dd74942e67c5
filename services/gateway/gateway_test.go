package gateway_test

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/nats/natsserver"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/gateway"
	"github.com/waybill-mq/waybill/services/gateway/internal/httpapi"
)

func TestMain(m *testing.M) { meshtest.Main(m) }

func mustStart(t *testing.T, s *natsserver.Server) *gateway.Service {
	t.Helper()
	return mustStartWith(t, gateway.Options{Mesh: mesh.ConnectOptions{URL: s.URL()}})
}

func mustStartWith(t *testing.T, o gateway.Options) *gateway.Service {
	t.Helper()
	o.Listen = "127.0.0.1:0"
	g, err := gateway.New(o)
	if err != nil {
		t.Fatal(err)
	}
	if err := g.Start(meshtest.Context(t)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := g.Stop(meshtest.Context(t)); err != nil {
			t.Error(err)
		}
	})
	return g
}

// client disables keep-alives, so that no connection outlives a test.
var client = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}

func get(t *testing.T, g *gateway.Service, path string, change ...func(*http.Request)) (int, string) {
	t.Helper()
	r, err := http.NewRequestWithContext(meshtest.Context(t), http.MethodGet, "http://"+g.Address()+path, http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range change {
		c(r)
	}
	resp, err := client.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode, string(body)
}

// fakeService is a service instance that replies to readiness and stats requests.
type fakeService struct {
	ready atomic.Pointer[wire.Ready]
	stats atomic.Pointer[wire.Stats]
	mesh  *mesh.Service
	nc    *nats.Conn
}

func startFakeService(t *testing.T, server *natsserver.Server, service string) *fakeService {
	t.Helper()
	nc, err := mesh.Connect(meshtest.Context(t), mesh.ConnectOptions{URL: server.URL(), Name: service})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	s := &fakeService{nc: nc}
	s.ready.Store(&wire.Ready{Service: service, Instance: "i", Ready: true})
	s.stats.Store(&wire.Stats{Service: service, Instance: "i"})
	s.mesh, err = mesh.NewService(nc, mesh.ServiceOptions{Name: service})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.mesh.Stop(meshtest.Context(t)); err != nil {
			t.Error(err)
		}
	})
	err = mesh.BroadcastEndpoint(s.mesh, "ready", wire.OpReady.Subject, func(context.Context, protocol.Empty) (wire.Ready, error) { return *s.ready.Load(), nil })
	if err != nil {
		t.Fatal(err)
	}
	err = mesh.BroadcastEndpoint(s.mesh, "stats", wire.OpStats.Subject, func(context.Context, protocol.Empty) (wire.Stats, error) { return *s.stats.Load(), nil })
	if err != nil {
		t.Fatal(err)
	}
	if err := s.mesh.Flush(meshtest.Context(t)); err != nil {
		t.Fatal(err)
	}
	return s
}

func TestReadyz_RequiresAllServices(t *testing.T) {
	t.Parallel()
	server := meshtest.Server(t)
	g := mustStart(t, server)
	if status, body := get(t, g, "/healthz"); status != http.StatusOK || body != "ok\n" {
		t.Errorf("healthz: %d %s", status, body)
	}
	status, body := get(t, g, "/readyz")
	if status != http.StatusServiceUnavailable {
		t.Errorf("without other services: %d %s", status, body)
	}
	for _, service := range []string{"router", "retry", "dlq", "registry"} {
		if !strings.Contains(body, service+": no instance responded") {
			t.Errorf("%s is not reported as missing in %s", service, body)
		}
	}
	all := map[string]*fakeService{}
	for _, service := range []string{"router", "retry", "dlq", "registry"} {
		all[service] = startFakeService(t, server, service)
	}
	if status, body := get(t, g, "/readyz"); status != http.StatusOK || body != "ready\n" {
		t.Errorf("with all services: %d %s", status, body)
	}
	all["router"].ready.Store(&wire.Ready{Service: "router", Instance: "i", NotReady: []string{"router-03 is being opened"}})
	if status, body := get(t, g, "/readyz"); status != http.StatusServiceUnavailable || body != "not ready:\n- router i: router-03 is being opened\n" {
		t.Errorf("with a router that is not ready: %d %s", status, body)
	}
	status, body = get(t, g, "/readyz", func(r *http.Request) { r.Header.Set("Accept", "application/json") })
	var readiness httpapi.Readiness
	if err := json.Unmarshal([]byte(body), &readiness); err != nil || status != http.StatusServiceUnavailable {
		t.Fatalf("as JSON: %d %s, %v", status, body, err)
	}
	if readiness.Ready || len(readiness.NotReady) != 1 || len(readiness.Services) != 5 {
		t.Errorf("as JSON: %+v", readiness)
	}
}

func TestReadyz_FailsWithoutNATS(t *testing.T) {
	server := meshtest.Server(t)
	g := mustStart(t, server)
	if err := server.Stop(meshtest.Context(t)); err != nil {
		t.Fatal(err)
	}
	for ctx := meshtest.Context(t); ; {
		status, body := get(t, g, "/readyz")
		if status == http.StatusServiceUnavailable && strings.Contains(body, "NATS is not connected") {
			break
		}
		if ctx.Err() != nil {
			t.Fatalf("readyz: %d %s", status, body)
		}
	}
	if status, _ := get(t, g, "/healthz"); status != http.StatusOK {
		t.Errorf("healthz: got %d, want 200 without NATS", status)
	}
	if _, body := get(t, g, "/metrics"); !strings.Contains(body, "waybill_nats_connected 0") {
		t.Errorf("metrics: %s", body)
	}
}

func TestMetrics_SumInstances(t *testing.T) {
	t.Parallel()
	server := meshtest.Server(t)
	g := mustStart(t, server)
	one, two := startFakeService(t, server, "router"), startFakeService(t, server, "router")
	published := func(s *fakeService, n uint64) {
		s.stats.Store(&wire.Stats{
			Service: "router", Instance: "i",
			Counters: map[string]uint64{"published": n, "superseded": 1, "bad name!": 1},
			Gauges:   map[string]float64{"shards": 8, "instances": 99},
			Brokers: map[string]wire.BrokerStats{
				"up": {Up: true, Ready: 3, Delayed: 2, Dead: 1}, "down": {Up: n != 7, Ready: 5},
			},
		})
	}
	expect := func(lines ...string) {
		t.Helper()
		status, body := get(t, g, "/metrics")
		for _, line := range lines {
			if status != http.StatusOK || !strings.Contains(body, "\n"+line+"\n") {
				t.Errorf("status %d: %s is missing from\n%s", status, line, body)
			}
		}
		if strings.Contains(body, "bad") {
			t.Error("an invalid metric name was exported")
		}
		if strings.Contains(body, `waybill_broker_up{broker="down"} 0`) == strings.Contains(body, `waybill_broker_messages_ready{broker="down"}`) {
			t.Error("broker depths must be exported if and only if the broker is up")
		}
	}
	published(one, 5)
	published(two, 7)
	expect(`waybill_published_total{service="router"} 12`, `waybill_superseded_total{service="router"} 2`,
		`waybill_shards{service="router"} 16`, `waybill_instances{service="router"} 2`, `waybill_instances{service="gateway"} 1`,
		`waybill_broker_up{broker="up"} 1`, `waybill_broker_messages_ready{broker="up"} 6`, `waybill_broker_messages_delayed{broker="up"} 4`,
		`waybill_broker_messages_dead{broker="up"} 2`, `waybill_broker_unpolled_queues{broker="up"} 0`,
		`waybill_broker_up{broker="down"} 0`, `# HELP waybill_broker_up Whether every router can use the broker.`,
		`waybill_nats_connected 1`, `# TYPE waybill_published_total counter`, `# HELP waybill_published_total Messages published and committed.`)
	published(two, 0) // its shards are failing over
	expect(`waybill_published_total{service="router"} 12`)
	published(one, 20)
	expect(`waybill_published_total{service="router"} 20`)
}

func TestHTTP_RejectsNonLoopbackHost(t *testing.T) {
	t.Parallel()
	g := mustStart(t, meshtest.Server(t))
	_, port, err := net.SplitHostPort(g.Address())
	if err != nil {
		t.Fatal(err)
	}
	for host, want := range map[string]int{
		"localhost:" + port: http.StatusOK, "127.0.0.1": http.StatusOK, "[::1]:" + port: http.StatusOK, "[::1]": http.StatusOK,
		"evil.example": http.StatusForbidden, "localhost.evil.example:" + port: http.StatusForbidden, "10.0.0.1:" + port: http.StatusForbidden,
	} {
		for path, want := range map[string]int{"/healthz": http.StatusOK, "/metrics": want, "/openapi.json": want} {
			if status, _ := get(t, g, path, func(r *http.Request) { r.Host = host }); status != want {
				t.Errorf("Host %s, %s: %d, want %d", host, path, status, want)
			}
		}
	}
	if status, _ := get(t, g, "/elsewhere"); status != http.StatusNotFound {
		t.Errorf("unknown path: got %d, want 404", status)
	}
	resp, err := client.Post("http://"+g.Address()+"/healthz", "text/plain", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusMethodNotAllowed {
		t.Errorf("POST: %d", resp.StatusCode)
	}
}

func TestListen_RejectsInvalidAddresses(t *testing.T) {
	t.Parallel()
	server := meshtest.Server(t)
	taken := mustStart(t, server)
	for listen, code := range map[string]protocol.Code{
		":8000": protocol.CodeForbidden, "0.0.0.0:0": protocol.CodeForbidden, "[::]:0": protocol.CodeForbidden, "192.0.2.1:80": protocol.CodeForbidden,
		"8000": protocol.CodeInvalidArgs, taken.Address(): protocol.CodeUnavailable,
	} {
		g, err := gateway.New(gateway.Options{Mesh: mesh.ConnectOptions{URL: server.URL()}, Listen: listen})
		if err == nil {
			err = g.Start(meshtest.Context(t))
		}
		if protocol.CodeOf(err) != code {
			t.Errorf("%s: got %v, want %s", listen, err, code)
		}
	}
	if _, err := gateway.New(gateway.Options{Instance: "a b"}); protocol.CodeOf(err) != protocol.CodeInvalidName {
		t.Errorf("invalid instance name: got %v, want INVALID_NAME", err)
	}
}

func TestStop_FinishesActiveRequests(t *testing.T) {
	server := meshtest.Server(t)
	g, nc := mustStart(t, server), meshtest.Connect(t, server)
	requests, err := nc.SubscribeSync(wire.OpSchedules.Subject)
	if err := errors.Join(err, nc.Flush()); err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() {
		if status, body := get(t, g, "/api/v1/schedules"); status != http.StatusOK {
			t.Errorf("active request: got %d %s, want 200", status, body)
		}
	})
	active, err := requests.NextMsg(meshtest.Timeout)
	if err != nil {
		t.Fatal(err)
	}
	for range 3 {
		wg.Go(func() {
			if err := g.Stop(meshtest.Context(t)); err != nil {
				t.Error(err)
			}
		})
	}
	meshtest.Eventually(t, "the listener to close", func() bool {
		conn, err := net.Dial("tcp", g.Address())
		if err == nil {
			conn.Close()
		}
		return errors.Is(err, syscall.ECONNREFUSED)
	})
	if err := active.Respond([]byte("{}")); err != nil {
		t.Error(err)
	}
	<-g.Done()
	if g.Err() != nil {
		t.Errorf("got error %v after Stop, want none", g.Err())
	}
}

func TestAnnounceStop_FailsReadinessAndEndsConnectionAfterResponse(t *testing.T) {
	t.Parallel()
	g := mustStartWith(t, gateway.Options{Mesh: mesh.ConnectOptions{URL: meshtest.Server(t).URL()}, NodeUnreadyReason: func() string { return "" }})
	conn, err := net.Dial("tcp", g.Address())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	expect := func(status int, closes bool) {
		t.Helper()
		io.WriteString(conn, "GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n")
		resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		if resp.StatusCode != status || resp.Close != closes {
			t.Errorf("got status %d and close=%t, want %d and %t", resp.StatusCode, resp.Close, status, closes)
		}
	}
	expect(http.StatusOK, false) // the node decides, although no service responds
	g.AnnounceStop(t.Context())
	expect(http.StatusServiceUnavailable, true)
}

func TestIsolatedNode_RefusesWritesAndEndsConnections(t *testing.T) {
	t.Parallel()
	g := mustStartWith(t, gateway.Options{Mesh: mesh.ConnectOptions{URL: meshtest.Server(t).URL()}, IsIsolated: func() bool { return true }})
	if status, body := get(t, g, "/healthz"); status != http.StatusOK {
		t.Errorf("GET: got %d %s, want 200", status, body)
	}
	resp, err := http.Post("http://"+g.Address()+"/api/v1/queues/e/r/messages", "text/plain", strings.NewReader("x"))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if body, _ := io.ReadAll(resp.Body); resp.StatusCode != http.StatusServiceUnavailable || !resp.Close || !strings.Contains(string(body), "another node") {
		t.Errorf("POST: got %d %s and close=%t, want 503 and a closed connection", resp.StatusCode, body, resp.Close)
	}
}

// During a NATS outage, operations that need other services fail immediately, and the readiness
// endpoint reports the outage.
func TestAPI_FailsFastWithoutNATS(t *testing.T) {
	server := meshtest.Server(t)
	g := mustStart(t, server)
	if err := server.Stop(meshtest.Context(t)); err != nil {
		t.Fatal(err)
	}
	for ctx := meshtest.Context(t); ; {
		_, text := get(t, g, "/api/v1/ready")
		if strings.Contains(text, "NATS is not connected") {
			break
		}
		if ctx.Err() != nil {
			t.Fatalf("ready: %s", text)
		}
	}
	for _, path := range []string{"/system/reconcile", "/dead-letters", "/queues", "/delayed", "/executions", "/workers", "/stats", "/webhooks", "/functions"} {
		status, text := get(t, g, "/api/v1"+path)
		var p httpapi.Problem
		if err := json.Unmarshal([]byte(text), &p); err != nil || status != http.StatusServiceUnavailable || p.Status != status || p.Code != protocol.CodeUnavailable || !strings.Contains(p.Detail, "NATS") {
			t.Errorf("%s: %d %s", path, status, text)
		}
	}
}
