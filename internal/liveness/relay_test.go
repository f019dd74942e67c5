package liveness

import (
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

func TestMain(m *testing.M) { meshtest.Main(m) }

func TestRelay_KeepaliveCountsOnlyForOwnUser(t *testing.T) {
	for _, c := range []struct{ id, reply, want string }{
		{"w", "_INBOX_alice.x", "alice/w"}, {"w", "_INBOX_bob.x", "bob/w"}, {"w", "_INBOX.x", "w"}, {"alice/w", "_INBOX.x", ""},
	} {
		got := ""
		relay := NewRelay(nil, func(k Keepalive) { got = k.Worker })
		relay.receive(&nats.Msg{Subject: clientwire.SubjectKeepalive + c.id, Reply: c.reply, Data: []byte("{}")})
		if got != c.want {
			t.Errorf("keepalive of %s with reply subject %s: got worker %q, want %q", c.id, c.reply, got, c.want)
		}
	}
}

func TestRelay_ForwardsSlowLink(t *testing.T) {
	var got Keepalive
	sender := NewRelay(nil, func(Keepalive) {})
	sender.receive(&nats.Msg{Subject: clientwire.SubjectKeepalive + "w", Reply: "_INBOX.x", Data: []byte(`{"reconnects":7,"slow":true}`)})
	NewRelay(nil, func(k Keepalive) {
		got.Worker, got.Reconnects, got.Slow = k.Worker, max(got.Reconnects, k.Reconnects), got.Slow || k.Slow
	}).receiveBatch(&nats.Msg{Data: sender.batch})
	if got.Worker != "w" || got.Reconnects != 7 || !got.Slow {
		t.Errorf("got %+v, want the slow worker w with 7 reconnects", got)
	}
}

func TestRelay_ReachesEveryInstanceInFewMessages(t *testing.T) {
	const workers, instances = 1000, 3
	nc := meshtest.Connect(t, meshtest.Server(t))
	var direct, relayed atomic.Int64
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	for range instances {
		service, err := mesh.NewService(nc, mesh.ServiceOptions{Name: "test"})
		if err != nil {
			t.Fatal(err)
		}
		defer service.Stop(t.Context()) //nolint:gocritic // all instances run until the test ends
		relay := NewRelay(nc, func(k Keepalive) {
			if k.Request != nil {
				direct.Add(1)
			} else if k.Reconnects == 7 {
				relayed.Add(1)
			}
		})
		if err := relay.Subscribe(service, "group"); err != nil {
			t.Fatal(err)
		}
		running.Go(func() { relay.Run(t.Context()) })
	}
	for i := range workers {
		nc.Publish(clientwire.SubjectKeepalive+strconv.Itoa(i), []byte(`{"reconnects":7}`))
	}
	meshtest.Eventually(t, "every keepalive at every instance", func() bool { return relayed.Load() == workers*instances })
	if got := nc.Stats().InMsgs; direct.Load() != workers || got > workers*3/2 {
		t.Errorf("got %d direct keepalives in %d messages, want %d and a few batches", direct.Load(), got, workers)
	}
}
