//go:build integration

package brokers_test

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// sequence is what is published to one destination, numbered, and in which order it runs.
type sequence struct {
	to   client.Destination
	sent int

	mu    sync.Mutex
	last  int
	wrong []string
}

// more publishes so many more to where the configuration has it be.
func (s *sequence) more(t *testing.T, c *client.Client, at string, n int) {
	t.Helper()
	for range n {
		s.sent++
		if r := publish(t, c, s.to, strconv.Itoa(s.sent), client.InGroup("one")); r.Broker != at {
			t.Errorf("what is published to %v goes to %s, want %s", s.to, r.Broker, at)
		}
	}
}

// run notes what runs before its turn. The last that ran may run again after a kill.
func (s *sequence) run(_ context.Context, d *client.Delivery) error {
	n, err := strconv.Atoi(string(d.Data))
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil || n != s.last && n != s.last+1 {
		s.wrong = append(s.wrong, fmt.Sprintf("%s after %d", d.Data, s.last))
	}
	s.last = n
	return nil
}

// after is a handler that waits for release before it runs. Of the first message there is
// one more after each kill: what follows comes after all of them.
func (s *sequence) after(release <-chan struct{}) client.Handler {
	var running sync.RWMutex
	return func(ctx context.Context, d *client.Delivery) error {
		running.RLock()
		select {
		case <-release:
		case <-ctx.Done():
			running.RUnlock()
			return ctx.Err()
		}
		err := s.run(ctx, d)
		running.RUnlock()
		running.Lock()
		defer running.Unlock()
		return err
	}
}

func (s *sequence) ran() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.last
}

// end waits until all has run, and says what was out of order.
func (s *sequence) end(t *testing.T) {
	t.Helper()
	harness.Await(t, fmt.Sprintf("the last of %v, %d", s.to, s.sent), func() bool { return s.ran() == s.sent })
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.wrong) > 0 {
		t.Errorf("of %v there runs %s", s.to, strings.Join(s.wrong, ", "))
	}
}

// left has a topic be observed by somebody who goes.
func left(t *testing.T, m *harness.Mesh, s *sequence) {
	t.Helper()
	c := m.Connect()
	observe(t, c, "led.seen", s.run, client.ID("eye"), client.FIFO())
	if err := c.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// TestOrderOverManyChanges: routes change again and again while queues in order have
// messages at every place that they have been at, with and without workers, from brokers
// that are active or draining, back to where something of before still is, and with kills
// of the mesh. What is published goes to the newest place at once, and all of it runs in
// its order.
func TestOrderOverManyChanges(t *testing.T) {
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
	m := harness.Start(t, "--config", harness.Configuration(t, at("rabbit")))
	c := m.Connect()

	idle, stuck, flows := &sequence{to: client.Queue("led", "idle")}, &sequence{to: client.Queue("led", "stuck")}, &sequence{to: client.Queue("led", "flows")}
	seen := &sequence{to: client.Topic("led.seen")}
	all := []*sequence{idle, stuck, flows, seen}
	harness.Work(t, c, "led", "flows", flows.run, client.FIFO())
	release := make(chan struct{})
	harness.Work(t, c, "led", "stuck", stuck.after(release), client.FIFO())
	left(t, m, seen)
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
			s.more(t, c, step.place, 2)
		}
		if step.killed {
			m.Kill()
			m.Restart()
			for _, s := range all {
				s.more(t, c, step.place, 2)
			}
		}
	}
	close(release)
	harness.Work(t, c, "led", "idle", idle.run, client.FIFO())
	observe(t, c, "led.seen", seen.run, client.ID("eye"), client.FIFO())
	for _, s := range all {
		s.end(t)
	}
	for _, drained := range []string{"stomp", "far"} {
		harness.Await(t, drained+" to be empty", func() bool { return m.Run("broker", "retire", drained).Code == 0 })
	}
	m.NothingMissing()
}
