//go:build integration

package mixed_test

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// sequence publishes numbered messages to one destination and checks the order in which they are
// handled.
type sequence struct {
	to   client.Destination
	sent int

	mu         sync.Mutex
	last       int
	outOfOrder []string
}

// publishMore publishes n messages and checks that they go to the broker named at.
func (s *sequence) publishMore(t *testing.T, c *client.Client, at string, n int) {
	t.Helper()
	for range n {
		s.sent++
		if r := publish(t, c, s.to, strconv.Itoa(s.sent), client.MessageGroup("one")); r.Broker != at {
			t.Errorf("publish to %v went to %s, want %s", s.to, r.Broker, at)
		}
	}
}

// handle records out-of-order deliveries. The latest message may be repeated after a kill.
func (s *sequence) handle(_ context.Context, d *client.Delivery) error {
	n, err := strconv.Atoi(string(d.Data))
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil || n != s.last && n != s.last+1 {
		s.outOfOrder = append(s.outOfOrder, fmt.Sprintf("%s after %d", d.Data, s.last))
	}
	s.last = n
	return nil
}

// gatedHandler returns a handler that blocks until release is closed. Each mesh kill redelivers the
// first message, so several calls may be waiting. No call returns until all of them have been
// recorded, which keeps the next message from overtaking a duplicate.
func (s *sequence) gatedHandler(release <-chan struct{}) client.Handler {
	var running sync.RWMutex
	return func(ctx context.Context, d *client.Delivery) error {
		running.RLock()
		select {
		case <-release:
		case <-ctx.Done():
			running.RUnlock()
			return ctx.Err()
		}
		err := s.handle(ctx, d)
		running.RUnlock()
		running.Lock()
		defer running.Unlock()
		return err
	}
}

func (s *sequence) lastHandled() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.last
}

// finish waits for the last message and reports any out-of-order deliveries.
func (s *sequence) finish(t *testing.T) {
	t.Helper()
	harness.Await(t, fmt.Sprintf("the last of %v, %d", s.to, s.sent), func() bool { return s.lastHandled() == s.sent })
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.outOfOrder) > 0 {
		t.Errorf("%v was delivered out of order: %s", s.to, strings.Join(s.outOfOrder, ", "))
	}
}

// registerOfflineObserver creates the queue of a durable topic subscriber and disconnects the
// subscriber.
func registerOfflineObserver(t *testing.T, m *harness.Mesh, s *sequence) {
	t.Helper()
	c := m.Connect()
	observe(t, c, "led.seen", s.handle, client.ObserverID("eye"), client.FIFO())
	if err := c.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// FIFO queues migrate repeatedly while every earlier broker still holds messages. The steps cover
// queues with and without workers, draining brokers, returns to an earlier broker and mesh kills.
// Publishes must go to the newest broker immediately, and delivery must stay in order.
func TestFIFO_KeepsOrderAcrossManyMigrations(t *testing.T) {
	t.Parallel()
	named := map[string]string{"rabbit": kinds[1].start(t), "stomp": kinds[2].start(t), "far": kinds[3].start(t)}
	at := func(place string, draining ...string) string {
		var text strings.Builder
		text.WriteString("adapter: {name: builtin}\nbrokers:\n")
		for name, config := range named {
			state := "active"
			for _, d := range draining {
				if d == name {
					state = "draining"
				}
			}
			fmt.Fprintf(&text, "  %s: {state: %s, %s\n", name, state, config[1:])
		}
		if place == "builtin" {
			return text.String() + "routes: []\n"
		}
		return text.String() + fmt.Sprintf("routes:\n  - {pattern: /queue/led/**, broker: %[1]s}\n  - {pattern: /topic/led.**, broker: %[1]s}\n", place)
	}
	m := harness.Start(t, "--config", harness.WriteConfig(t, at("rabbit")))
	c := m.Connect()

	idle, stuck, flows := &sequence{to: client.Queue("led", "idle")}, &sequence{to: client.Queue("led", "stuck")}, &sequence{to: client.Queue("led", "flows")}
	seen := &sequence{to: client.Topic("led.seen")}
	all := []*sequence{idle, stuck, flows, seen}
	harness.Work(t, c, "led", "flows", flows.handle, client.FIFO())
	release := make(chan struct{})
	harness.Work(t, c, "led", "stuck", stuck.gatedHandler(release), client.FIFO())
	registerOfflineObserver(t, m, seen)
	for _, step := range []struct {
		place    string
		draining []string
		killed   bool
	}{
		{place: "rabbit"},
		{place: "stomp"},
		{place: "rabbit", draining: []string{"stomp"}},
		{place: "far", killed: true},
		{place: "stomp", draining: []string{"rabbit", "far"}},
		{place: "builtin", killed: true},
		{place: "far", draining: []string{"rabbit", "stomp"}, killed: true},
		{place: "rabbit", draining: []string{"far"}},
		{place: "builtin"},
		{place: "stomp", killed: true},
		{place: "far"},
		{place: "rabbit", draining: []string{"stomp", "far"}},
	} {
		m.Apply(at(step.place, step.draining...))
		for _, s := range all {
			s.publishMore(t, c, step.place, 2)
		}
		if step.killed {
			m.Kill()
			m.Restart()
			for _, s := range all {
				s.publishMore(t, c, step.place, 2)
			}
		}
	}
	close(release)
	harness.Work(t, c, "led", "idle", idle.handle, client.FIFO())
	observe(t, c, "led.seen", seen.handle, client.ObserverID("eye"), client.FIFO())
	for _, s := range all {
		s.finish(t)
	}
	for _, drained := range []string{"stomp", "far"} {
		harness.Await(t, drained+" to be empty", func() bool { return m.Run("broker", "retire", drained).Code == 0 })
	}
	m.NothingMissing()
}

// A dead letter blocks a group that has more than a prefetch window of messages on each broker.
func TestFIFO_BlockedGroupDoesNotDelayMigration(t *testing.T) {
	t.Parallel()
	brokers := fmt.Sprintf("adapter: {name: builtin}\nbrokers: {rabbit: %s, stomp: %s, far: %s}\n", kinds[1].start(t), kinds[2].start(t), kinds[3].start(t))
	at := func(place string) string { return brokers + "routes: [{pattern: /**, broker: " + place + "}]\n" }
	m := harness.Start(t, "--config", harness.WriteConfig(t, at("rabbit")))
	c, blocked := m.Connect(), &sequence{to: client.Queue("blocked", "r")}
	places := []string{"rabbit", "stomp", "builtin", "far", "rabbit"}
	for _, place := range places {
		m.Apply(at(place))
		blocked.publishMore(t, c, place, 600)
		publish(t, c, blocked.to, place, client.MessageGroup("healthy"))
	}
	healthy := make(chan string, len(places))
	harness.Work(t, c, "blocked", "r", func(ctx context.Context, d *client.Delivery) error {
		switch {
		case d.Group == "healthy":
			healthy <- string(d.Data)
			return nil
		case string(d.Data) == "1" && d.Generation == 0:
			return client.Reject(errFails)
		}
		return blocked.handle(ctx, d)
	}, client.FIFO(), client.OnDeadLetter(protocol.DeadLetterBlock))
	for _, want := range places {
		if got := harness.Receive(t, "the healthy message on "+want, healthy); got != want {
			t.Fatalf("got the message on %s, want the one on %s", got, want)
		}
	}
	if n, err := m.Redrive(wire.DLQOpRequest{Queue: "/queue/blocked/r"}); n != 1 {
		t.Fatalf("redrive: got %d and %v, want one message", n, err)
	}
	blocked.finish(t)
	m.NothingMissing()
}
