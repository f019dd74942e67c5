package mesh_test

import (
	"context"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// stockNATS starts a NATS server with the given options and connects to it.
func stockNATS(t *testing.T, o *server.Options) (*server.Server, *nats.Conn) {
	t.Helper()
	o.Host, o.Port, o.NoSigs, o.StoreDir = "127.0.0.1", server.RANDOM_PORT, true, t.TempDir()
	s, err := server.NewServer(o)
	if err != nil {
		t.Fatal(err)
	}
	s.Start()
	t.Cleanup(func() { s.Shutdown(); s.WaitForShutdown() })
	nc, err := mesh.Connect(meshtest.Context(t), mesh.ConnectOptions{URL: s.ClientURL()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	return s, nc
}

func TestProbe_ReportsMissingFeature(t *testing.T) {
	for name, c := range map[string]struct {
		options server.Options
		lacks   string
	}{
		"nothing":      {server.Options{JetStream: true}, ""},
		"no JetStream": {server.Options{}, "no JetStream"},
		"no headers":   {server.Options{JetStream: true, NoHeaderSupport: true}, "no message headers"},
		"small":        {server.Options{JetStream: true, MaxPayload: 64 << 10}, "max_payload is 65536"},
	} {
		t.Run(name, func(t *testing.T) {
			_, nc := stockNATS(t, &c.options)
			found, err := mesh.Probe(meshtest.Context(t), nc)
			if c.lacks == "" && err != nil || c.lacks != "" && (protocol.CodeOf(err) != protocol.CodeUnsupported || !strings.Contains(err.Error(), c.lacks)) {
				t.Errorf("got %v, want missing feature %q", err, c.lacks)
			}
			if !found.HasSmallMaxPayload() || found.Version != server.VERSION {
				t.Errorf("found %+v", found)
			}
		})
	}
}

// The subject mapping imitates a server in operator mode that is still loading the account.
func TestProbe_JetStreamWithoutRespondersIsUnavailable(t *testing.T) {
	s, nc := stockNATS(t, &server.Options{JetStream: true})
	if err := s.GlobalAccount().AddMapping("$JS.API.INFO", "unserved"); err != nil {
		t.Fatal(err)
	}
	if _, err := mesh.Probe(meshtest.Context(t), nc); protocol.CodeOf(err) != protocol.CodeUnavailable {
		t.Errorf("without responders: got %v, want UNAVAILABLE", err)
	}
	s.GlobalAccount().RemoveMapping("$JS.API.INFO")
	if _, err := mesh.Probe(meshtest.Context(t), nc); err != nil {
		t.Errorf("with responders: got %v, want no error", err)
	}
}

// interceptAccountInfo passes the requests for account information to handle instead of JetStream.
func interceptAccountInfo(t *testing.T, s *server.Server, nc *nats.Conn, handle nats.MsgHandler) {
	t.Helper()
	if _, err := nc.Subscribe("intercepted", handle); err != nil {
		t.Fatal(err)
	}
	if err := s.GlobalAccount().AddMapping("$JS.API.INFO", "intercepted"); err != nil {
		t.Fatal(err)
	}
}

func TestProbe_SurvivesLostReply(t *testing.T) {
	t.Parallel()
	s, nc := stockNATS(t, &server.Options{JetStream: true})
	interceptAccountInfo(t, s, nc, func(*nats.Msg) { s.GlobalAccount().RemoveMapping("$JS.API.INFO") })
	if _, err := mesh.Probe(meshtest.Context(t), nc); err != nil {
		t.Errorf("got %v, want no error", err)
	}
}

// The test answers only the first request, and only after the second has arrived.
func TestProbe_AcceptsSlowReply(t *testing.T) {
	t.Parallel()
	s, nc := stockNATS(t, &server.Options{JetStream: true})
	var first *nats.Msg
	interceptAccountInfo(t, s, nc, func(m *nats.Msg) {
		if first == nil {
			first = m
			return
		}
		_ = first.Respond([]byte(`{"limits":{"max_storage":-1},"api":{"level":1}}`))
	})
	if _, err := mesh.Probe(meshtest.Context(t), nc); err != nil {
		t.Errorf("got %v, want no error", err)
	}
}

func TestProbe_SilentJetStreamIsUnavailable(t *testing.T) {
	s, nc := stockNATS(t, &server.Options{JetStream: true})
	ctx, cancel := context.WithCancel(meshtest.Context(t))
	defer cancel()
	interceptAccountInfo(t, s, nc, func(*nats.Msg) { cancel() })
	if _, err := mesh.Probe(ctx, nc); protocol.CodeOf(err) != protocol.CodeUnavailable {
		t.Errorf("got %v, want UNAVAILABLE", err)
	}
}

func TestConnect_RedactsPassword(t *testing.T) {
	_, err := mesh.Connect(meshtest.Context(t), mesh.ConnectOptions{URL: "nats://me:secret@127.0.0.1:1,nats://me:secret@127.0.0.1:2", Timeout: 1})
	if protocol.CodeOf(err) != protocol.CodeUnavailable || strings.Contains(err.Error(), "secret") || !strings.Contains(err.Error(), "127.0.0.1:2") {
		t.Errorf("got %v", err)
	}
}
