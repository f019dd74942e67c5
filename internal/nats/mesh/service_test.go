package mesh_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	natsd "github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/storage/jslog/jslogtest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

type testRequest struct {
	N int `json:"n"`
}

type testReply struct {
	N    int    `json:"n"`
	From string `json:"from,omitempty"`
}

func double(_ context.Context, q testRequest) (testReply, error) { return testReply{N: 2 * q.N}, nil }

func TestEndpoint_RepliesToRequest(t *testing.T) {
	nc := meshtest.Connect(t, meshtest.Server(t))
	s := mustService(t, nc, "router")
	if err := mesh.Endpoint(s, "double", "wb.test.double", double); err != nil {
		t.Fatal(err)
	}
	got, err := mesh.Request[testReply](meshtest.Context(t), nc, "wb.test.double", map[string]any{"n": 21, "added_later": true})
	if err != nil || got.N != 42 {
		t.Errorf("got %+v, %v", got, err)
	}
	if got, err := mesh.Request[testReply](meshtest.Context(t), nc, "wb.test.double", nil); err != nil || got.N != 0 {
		t.Errorf("null: got %+v, %v", got, err)
	}
}

func TestEndpoint_PreservesErrorCodes(t *testing.T) {
	nc := meshtest.Connect(t, meshtest.Server(t))
	s := mustService(t, nc, "router")
	fail := func(name string, err error) {
		t.Helper()
		h := func(context.Context, testRequest) (testReply, error) { return testReply{}, err }
		if err := mesh.Endpoint(s, name, "wb.test."+name, h); err != nil {
			t.Fatal(err)
		}
	}
	fail("coded", fmt.Errorf("wrapped: %w", protocol.Errorf(protocol.CodeConflict, "two\nlines")))
	fail("stopped", context.Canceled)
	fail("secret", errors.New("password is hunter2"))
	panics := func(context.Context, testRequest) (testReply, error) { panic("boom") }
	if err := mesh.Endpoint(s, "panics", "wb.test.panics", panics); err != nil {
		t.Fatal(err)
	}
	for subject, want := range map[string]*protocol.Error{
		"wb.test.coded":   {Code: protocol.CodeConflict, Message: "two\nlines"},
		"wb.test.stopped": {Code: protocol.CodeTimeout},
		"wb.test.secret":  {Code: protocol.CodeInternal},
		"wb.test.panics":  {Code: protocol.CodeInternal},
		"wb.test.nowhere": {Code: protocol.CodeUnavailable},
	} {
		_, err := mesh.Request[testReply](meshtest.Context(t), nc, subject, testRequest{})
		if !errors.Is(err, want) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: got %v, want %v", subject, err, want)
		}
	}
	msg, err := nc.Request("wb.test.coded", []byte("{nonsense"), time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	if e := protocol.ParseErrorBody(msg.Data); e == nil || e.Code != protocol.CodeInvalidArgs {
		t.Errorf("malformed JSON: got %s", msg.Data)
	}
	if msg.Header.Get(micro.ErrorCodeHeader) != "400" || msg.Header.Get(micro.ErrorHeader) == "" {
		t.Errorf("malformed JSON: micro's headers are %v", msg.Header)
	}
}

// An oversized request must not be reported as an unavailable service.
func TestRequest_PayloadTooLarge(t *testing.T) {
	server := meshtest.Server(t)
	nc := meshtest.Connect(t, server)
	_, err := mesh.Request[protocol.Empty](meshtest.Context(t), nc, "any", strings.Repeat("x", int(nc.MaxPayload())))
	if protocol.CodeOf(err) != protocol.CodePayloadTooLarge || mesh.IsNoResponders(err) {
		t.Errorf("got %v, want PAYLOAD_TOO_LARGE", err)
	}
}

func TestRequest_StalledHandlerTimesOut(t *testing.T) {
	nc := meshtest.Connect(t, meshtest.Server(t))
	s, err := mesh.NewService(nc, mesh.ServiceOptions{Name: "router"})
	if err != nil {
		t.Fatal(err)
	}
	stalls := func(ctx context.Context, _ testRequest) (testReply, error) {
		<-ctx.Done()
		return testReply{}, ctx.Err()
	}
	if err := mesh.Endpoint(s, "stalls", "wb.test.stalls", stalls); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := mesh.Request[testReply](ctx, nc, "wb.test.stalls", testRequest{}); protocol.CodeOf(err) != protocol.CodeTimeout {
		t.Errorf("stalled handler: got %v, want TIMEOUT", err)
	}
	ctx, cancel = context.WithCancel(t.Context())
	cancel()
	if _, err := mesh.Request[testReply](ctx, nc, "wb.test.stalls", testRequest{}); !errors.Is(err, context.Canceled) {
		t.Errorf("cancelled: got %v", err)
	}
	if err := s.Stop(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("Stop with a canceled context: got %v, want context.Canceled", err)
	}
}

// The first request is lost with the requester's connection.
func TestGather_ResendsAfterReconnect(t *testing.T) {
	t.Parallel()
	server := meshtest.Server(t)
	requester := meshtest.Connect(t, server)
	var requests atomic.Int64
	responder := meshtest.Connect(t, server)
	_, err := responder.Subscribe("wb.test.who", func(m *nats.Msg) {
		if requests.Add(1) == 1 {
			_ = requester.ForceReconnect()
		} else {
			_ = m.Respond([]byte(`{"n":2}`))
		}
	})
	if err := errors.Join(err, responder.Flush()); err != nil {
		t.Fatal(err)
	}
	if got, err := meshtest.Gather[testReply](meshtest.Context(t), requester, "wb.test.who", nil, 0); err != nil || len(got) != 1 {
		t.Errorf("got %v, %v, want one reply", got, err)
	}
}

// The first request gets no reply in time, as if it had gone to a hung node. Its late reply must not
// count as that of a second instance.
func TestGather_ResendsOnCluster(t *testing.T) {
	t.Parallel()
	s := jslogtest.RunServer(t, t.TempDir(), func(o *natsd.Options) {
		o.JetStream, o.Cluster = false, natsd.ClusterOpts{Name: "c", Host: "127.0.0.1", Port: -1}
	})
	nc := jslogtest.Connect(t, s.ClientURL())
	var first *nats.Msg
	_, err := nc.Subscribe("wb.test.who", func(m *nats.Msg) {
		if first == nil {
			first = m
			return
		}
		_ = m.Respond([]byte(`{"n":1}`))
		_ = first.Respond([]byte(`{"n":1}`))
		_ = m.Respond([]byte(`{"n":2}`))
	})
	if err != nil {
		t.Fatal(err)
	}
	got, err := meshtest.GatherUntil(meshtest.Context(t), nc, "wb.test.who", nil, meshtest.Timeout, func(all []testReply) bool { return len(all) == 2 })
	if want := []testReply{{N: 1}, {N: 2}}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v, want %v", got, err, want)
	}
}

func mustFlush(t *testing.T, s *mesh.Service) {
	t.Helper()
	if err := s.Flush(meshtest.Context(t)); err != nil {
		t.Fatal(err)
	}
}

func TestDiscovery_ServesPingInfoAndStats(t *testing.T) {
	server := meshtest.Server(t)
	s := mustService(t, meshtest.Connect(t, server), "router")
	if err := mesh.Endpoint(s, "double", "wb.test.double", double); err != nil {
		t.Fatal(err)
	}
	if _, err := s.Raw("publish", "wb.test.pub.>", "q", func(*nats.Msg) {}); err != nil {
		t.Fatal(err)
	}
	mustFlush(t, s)
	requester := meshtest.Connect(t, server)
	if _, err := mesh.Request[testReply](meshtest.Context(t), requester, "wb.test.double", testRequest{N: 1}); err != nil {
		t.Fatal(err)
	}
	var ping micro.Ping
	requestJSON(t, requester, "$SRV.PING", &ping)
	if ping.Name != "waybill-router" || ping.Version != "1.2.3" || ping.Type != micro.PingResponseType || ping.Metadata["instance"] != "one" {
		t.Errorf("ping: %+v", ping)
	}
	var info micro.Info
	requestJSON(t, requester, "$SRV.INFO.waybill-router", &info)
	if len(info.Endpoints) != 2 || info.Endpoints[1].Subject != "wb.test.pub.>" || info.Type != micro.InfoResponseType {
		t.Errorf("info: %+v", info)
	}
	var stats micro.Stats
	requestJSON(t, requester, "$SRV.STATS.waybill-router."+ping.ID, &stats)
	if len(stats.Endpoints) != 2 || stats.Endpoints[0].NumRequests != 1 || stats.Type != micro.StatsResponseType {
		t.Errorf("stats: %+v", stats)
	}
}

func requestJSON(t *testing.T, nc *nats.Conn, subject string, reply any) {
	t.Helper()
	msg, err := nc.Request(subject, nil, time.Minute)
	if err != nil {
		t.Fatalf("%s: %v", subject, err)
	}
	if err := json.Unmarshal(msg.Data, reply); err != nil {
		t.Fatalf("%s: %v", subject, err)
	}
}

func TestDiscovery_NormalizesVersion(t *testing.T) {
	nc := meshtest.Connect(t, meshtest.Server(t))
	for given, want := range map[string]string{
		"": "0.0.0", "v1.2.3-rc.1": "1.2.3-rc.1", "dev": "0.0.0+dev", "deadbeef dirty": "0.0.0+deadbeef-dirty",
	} {
		s, err := mesh.NewService(nc, mesh.ServiceOptions{Name: "router", Version: given})
		if err != nil {
			t.Fatal(err)
		}
		var ping micro.Ping
		requestJSON(t, nc, "$SRV.PING", &ping)
		if ping.Version != want {
			t.Errorf("%q is shown as %q, want %q", given, ping.Version, want)
		}
		if err := s.Stop(meshtest.Context(t)); err != nil {
			t.Error(err)
		}
	}
}

func TestStop_CompletesReceivedRequests(t *testing.T) {
	server := meshtest.Server(t)
	s := mustService(t, meshtest.Connect(t, server), "router")
	began, release := make(chan struct{}), make(chan struct{})
	var once sync.Once
	slow := func(context.Context, testRequest) (testReply, error) {
		once.Do(func() { close(began) })
		<-release
		return testReply{N: 1}, nil
	}
	if err := mesh.Endpoint(s, "slow", "wb.test.slow", slow); err != nil {
		t.Fatal(err)
	}
	mustFlush(t, s)
	requester := meshtest.Connect(t, server)
	replied := make(chan error, 1)
	go func() {
		_, err := mesh.Request[testReply](meshtest.Context(t), requester, "wb.test.slow", nil)
		replied <- err
	}()
	<-began
	stopped := make(chan error, 1)
	go func() { stopped <- s.Stop(meshtest.Context(t)) }()
	close(release)
	if err := <-stopped; err != nil {
		t.Error(err)
	}
	if err := <-replied; err != nil {
		t.Errorf("request received before Stop failed: %v", err)
	}
	if _, err := mesh.Request[testReply](meshtest.Context(t), requester, "wb.test.slow", nil); protocol.CodeOf(err) != protocol.CodeUnavailable {
		t.Errorf("after Stop: got %v, want UNAVAILABLE", err)
	}
	if err := mesh.Endpoint(s, "late", "wb.test.late", slow); err == nil {
		t.Error("an endpoint could be added after Stop")
	}
}

func TestRaw_DrainHandlesBufferedMessages(t *testing.T) {
	server := meshtest.Server(t)
	s := mustService(t, meshtest.Connect(t, server), "router")
	var handled atomic.Int64
	raw, err := s.Raw("publish", "wb.test.raw", "", func(*nats.Msg) { handled.Add(1) })
	if err != nil {
		t.Fatal(err)
	}
	mustFlush(t, s)
	requester := meshtest.Connect(t, server)
	for range 1000 {
		if err := requester.Publish("wb.test.raw", []byte("x")); err != nil {
			t.Fatal(err)
		}
	}
	if err := requester.FlushWithContext(meshtest.Context(t)); err != nil {
		t.Fatal(err)
	}
	if err := raw.Drain(meshtest.Context(t)); err != nil {
		t.Fatal(err)
	}
	if n := handled.Load(); n != 1000 {
		t.Errorf("%d of 1000 were handled when Drain returned", n)
	}
	if err := raw.Drain(meshtest.Context(t)); err != nil {
		t.Errorf("draining again: %v", err)
	}
}

func TestServe_DrainWaitsForHandlers(t *testing.T) {
	server := meshtest.Server(t)
	s := mustService(t, meshtest.Connect(t, server), "dlq")
	began, release := make(chan struct{}), make(chan struct{})
	served, err := mesh.Serve(s, "show", "wb.test.show", func(context.Context, testRequest) (testReply, error) {
		close(began)
		<-release
		return testReply{N: 1}, nil
	})
	if err != nil {
		t.Fatal(err)
	}
	mustFlush(t, s)
	replied := make(chan error, 1)
	requester := meshtest.Connect(t, server)
	go func() {
		_, err := mesh.Request[testReply](meshtest.Context(t), requester, "wb.test.show", nil)
		replied <- err
	}()
	<-began
	shortCtx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if err := served.Drain(shortCtx); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("Drain did not wait for the request: %v", err)
	}
	close(release)
	if err := served.Drain(meshtest.Context(t)); err != nil {
		t.Error(err)
	}
	if err := <-replied; err != nil {
		t.Error(err)
	}
}

func TestService_StartsAndStopsUnderLoad(t *testing.T) {
	server := meshtest.Server(t)
	requester := meshtest.Connect(t, server)
	done := make(chan struct{})
	var load sync.WaitGroup
	for range 4 {
		load.Go(func() {
			for {
				select {
				case <-done:
					return
				default:
				}
				_, err := mesh.Request[testReply](meshtest.Context(t), requester, "wb.test.double", testRequest{N: 1})
				if err != nil && protocol.CodeOf(err) != protocol.CodeUnavailable {
					t.Error(err)
				}
			}
		})
	}
	for range 20 {
		nc := meshtest.Connect(t, server)
		s := mustService(t, nc, "router")
		if err := mesh.Endpoint(s, "double", "wb.test.double", double); err != nil {
			t.Fatal(err)
		}
		var stops sync.WaitGroup
		for range 2 {
			stops.Go(func() {
				if err := s.Stop(meshtest.Context(t)); err != nil {
					t.Error(err)
				}
			})
		}
		stops.Wait()
		nc.Close()
	}
	close(done)
	load.Wait()
}

func TestStop_SucceedsOnClosedConnection(t *testing.T) {
	server := meshtest.Server(t)
	nc := meshtest.Connect(t, server)
	s := mustService(t, nc, "router")
	if err := mesh.Endpoint(s, "double", "wb.test.double", double); err != nil {
		t.Fatal(err)
	}
	nc.Close()
	if err := s.Stop(meshtest.Context(t)); err != nil {
		t.Error(err)
	}
	if _, err := mesh.NewService(nc, mesh.ServiceOptions{Name: "router"}); err == nil {
		t.Error("NewService succeeded on a closed connection")
	}
}

func TestEndpoint_RefusesUnknownFieldOnlyFromUsers(t *testing.T) {
	nc := meshtest.Connect(t, meshtest.Server(t))
	s := mustService(t, nc, "router")
	for subject, want := range map[string]protocol.Code{
		wire.OpDLQDiscard.Subject: protocol.CodeUnsupported, clientwire.SubjectRegister: protocol.CodeUnsupported,
		clientwire.SubjectDeregister: "", clientwire.SubjectRevalidate + "router-00": "", wire.OpDecide.Subject: "",
	} {
		if err := mesh.Endpoint(s, subject, subject, double); err != nil {
			t.Fatal(err)
		}
		_, err := mesh.Request[testReply](meshtest.Context(t), nc, subject, map[string]any{"n": 1, "older_than_ms": 5})
		if protocol.CodeOf(err) != want || err != nil && !strings.Contains(err.Error(), `"older_than_ms"`) {
			t.Errorf("%s: got %v, want code %q and the field's name", subject, err, want)
		}
		// The reply has the field n, which protocol.Empty does not know.
		if _, err := mesh.Request[protocol.Empty](meshtest.Context(t), nc, subject, testRequest{N: 1}); err != nil {
			t.Errorf("%s: got %v for a reply with an unknown field, want no error", subject, err)
		}
	}
}
