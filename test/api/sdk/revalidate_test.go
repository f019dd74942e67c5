package sdk_test

import (
	"context"
	"log/slog"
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
	// The client logs a delivery with an old epoch. Blocking that call leaves the later deliveries unread.
	resume := make(chan struct{})
	block := func(_ []string, a slog.Attr) slog.Attr {
		if a.Key == "epoch" {
			<-resume
		}
		return a
	}
	log := slog.New(slog.NewTextHandler(make(lines), &slog.HandlerOptions{Level: slog.LevelDebug, ReplaceAttr: block}))
	w := s.work(s.connect(client.Logger(log)), func(ctx context.Context, d *client.Delivery) error {
		started <- string(d.Data)
		if string(d.Data) == "running" {
			<-ctx.Done()
		}
		return nil
	})
	s.deliver(w, delivery{shard: "shard", token: "running", data: "running", epoch: 2, timeout: time.Hour})
	receive(t, started)
	s.deliver(w, delivery{shard: "shard", token: "old", epoch: 1})
	for _, name := range []string{"stale", "valid"} {
		s.deliver(w, delivery{shard: "shard", token: name, data: name, epoch: 2, timeout: time.Hour})
	}
	probe(t, s)

	receive(t, s.registrations)
	s.cut()
	receive(t, s.registrations)
	s.revoked.Store("stale", true)
	s.revoked.Store("running", true)
	close(resume)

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
