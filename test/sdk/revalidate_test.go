package sdk_test

import (
	"context"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// revalidate replies to a client's request to check whether its deliveries are still valid. A token
// identifies one delivery, and every token that is not in s.revoked is valid.
func (s *fakeMesh) revalidate(m *nats.Msg) {
	var request clientwire.RevalidateRequest
	var reply clientwire.RevalidateReply
	s.decode(m, &request)
	for _, token := range request.Tokens {
		if _, revoked := s.revoked.Load(token); revoked {
			reply.Revoked = append(reply.Revoked, token)
		} else {
			reply.Valid = append(reply.Valid, token)
		}
	}
	s.respond(m, reply)
}

func TestRevalidation_ReconnectStartsOnlyValidDeliveries(t *testing.T) {
	t.Parallel()
	s := startFakeMesh(t)
	outcomes := s.outcomes("shard")
	started := make(chan string, 3)
	w := s.work(s.connect(), func(ctx context.Context, d *client.Delivery) error {
		started <- string(d.Data)
		if string(d.Data) == "running" {
			<-ctx.Done()
		}
		return nil
	}, client.Concurrency(1))
	// The client immediately resends the outcome (handler result) of a duplicate delivery. The test
	// therefore sends "marker" twice: its second outcome shows that the client has received all
	// earlier deliveries.
	s.deliver(w, delivery{shard: "shard", token: "marker"})
	receive(t, started)
	receive(t, outcomes)
	for _, name := range []string{"running", "stale", "valid", "marker"} {
		s.deliver(w, delivery{shard: "shard", token: name, data: name, timeout: time.Hour})
	}
	receive(t, started)
	receive(t, outcomes)

	receive(t, s.registrations)
	s.cut()
	receive(t, s.registrations)
	s.revoked.Store("stale", true)
	s.revoked.Store("running", true)

	want := map[string]protocol.Outcome{"running": protocol.Revoked, "stale": protocol.Revoked, "valid": protocol.Acknowledged}
	for len(want) > 0 {
		m := receive(t, outcomes)
		if _, name, _ := clientwire.SplitOutcome(m.Subject); want[name] != "" {
			wantOutcome(t, m, name, want[name])
			delete(want, name)
		}
	}
	if got := receive(t, started); got != "valid" || len(started) > 0 {
		t.Errorf("started %q and %d more, want only \"valid\"", got, len(started))
	}
}

func TestRevalidation_CancelsRevokedHandlerWhileConnected(t *testing.T) {
	t.Parallel()
	s := startFakeMesh(t)
	outcomes := s.outcomes("shard")
	w := s.work(s.connect(), func(ctx context.Context, _ *client.Delivery) error {
		<-ctx.Done()
		return ctx.Err()
	})
	s.revoked.Store("a", true)
	s.deliver(w, delivery{shard: "shard", token: "a", timeout: time.Hour})
	wantOutcome(t, receive(t, outcomes), "a", protocol.Revoked)
}
