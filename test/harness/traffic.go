package harness

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
)

// Traffic publishes and consumes messages while a mesh's brokers change, and records the results.
// It runs one publisher per destination.
type Traffic struct {
	Brokers map[string]bool // brokers that accepted publishes; read it after End

	t          testing.TB
	mu         sync.Mutex
	sent       map[string]int            // by destination
	ran        map[string]map[string]int // by destination and message
	outOfOrder []string

	publishers sync.WaitGroup
	stop       context.CancelFunc
}

const trafficGroups = 3

// StartTraffic sends messages through a standard queue, a FIFO queue, a topic and a named queue
// until End is called.
func StartTraffic(t testing.TB, m *Mesh) *Traffic {
	t.Helper()
	f := &Traffic{t: t, sent: map[string]int{}, ran: map[string]map[string]int{}, Brokers: map[string]bool{}}
	c := m.Connect()
	ctx, cancel := context.WithCancel(t.Context())
	f.stop = cancel
	Work(t, c, "flow", "plain", f.handler("plain"), client.Concurrency(8))
	Work(t, c, "flow", "turns", f.handleFIFO, client.FIFO(), client.Concurrency(4), client.Backoff(20*time.Millisecond))
	if _, err := c.Observe(t.Context(), "news", f.handler("news"), client.ObserverID("reader")); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Handle(t.Context(), "default", "do", func(ctx context.Context, _ []byte) ([]byte, error) {
		return nil, f.handler("jobs")(ctx, client.JobFromContext(ctx))
	}); err != nil {
		t.Fatal(err)
	}
	for name, to := range map[string]client.Destination{
		"plain": client.Queue("flow", "plain"), "turns": client.Queue("flow", "turns"),
		"news": client.Topic("news"), "jobs": client.Job("default", "default", "do"),
	} {
		f.ran[name] = map[string]int{}
		f.publishers.Go(func() { f.publish(ctx, c, name, to) })
	}
	return f
}

// publish publishes consecutive numbers. It retries a failed publish with the same deduplication
// ID.
func (f *Traffic) publish(ctx context.Context, c *client.Client, name string, to client.Destination) {
	for n := 0; ctx.Err() == nil; {
		id := fmt.Sprintf("%s-%d", name, n)
		opts := []client.PublishOption{client.DedupID(id)}
		if name == "turns" {
			opts = append(opts, client.MessageGroup(strconv.Itoa(n%trafficGroups)))
		}
		attemptCtx, cancel := context.WithTimeout(f.t.Context(), 5*time.Second)
		r, err := c.Publish(attemptCtx, to, fmt.Appendf(nil, "%d", n), opts...)
		cancel()
		f.mu.Lock()
		if err == nil {
			n++
			f.sent[name] = n
			f.Brokers[r.Broker] = true
		}
		f.mu.Unlock()
	}
}

func (f *Traffic) handler(name string) client.Handler {
	return func(_ context.Context, d *client.Delivery) error {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.ran[name][string(d.Data)]++
		return nil
	}
}

// handleFIFO records messages that arrive out of order within their group. Every twentieth message
// fails its first attempt.
func (f *Traffic) handleFIFO(_ context.Context, d *client.Delivery) error {
	var n int
	if err := json.Unmarshal(d.Data, &n); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if d.Attempt == 1 && n%20 == 7 {
		return errors.New("not yet")
	}
	if previous := n - trafficGroups; previous >= 0 && f.ran["turns"][strconv.Itoa(previous)] == 0 {
		f.outOfOrder = append(f.outOfOrder, fmt.Sprintf("%d before %d", n, previous))
	}
	f.ran["turns"][string(d.Data)]++
	return nil
}

// AwaitPublishes waits until n more messages have been published to each destination.
func (f *Traffic) AwaitPublishes(n int) {
	f.t.Helper()
	f.mu.Lock()
	from := maps.Clone(f.sent)
	f.mu.Unlock()
	Await(f.t, "publishes", func() bool {
		f.mu.Lock()
		defer f.mu.Unlock()
		for name := range f.ran {
			if f.sent[name] < from[name]+n {
				return false
			}
		}
		return true
	})
}

// End stops publishing and waits until every message has been handled. It fails the test if a FIFO
// message group was handled out of order or, unless twice is set, a message was handled more than
// once.
func (f *Traffic) End(twice bool) {
	f.t.Helper()
	f.stop()
	f.publishers.Wait()
	Await(f.t, "everything to be handled", func() bool {
		f.mu.Lock()
		defer f.mu.Unlock()
		for name, n := range f.sent {
			for i := range n {
				if f.ran[name][strconv.Itoa(i)] == 0 {
					return false
				}
			}
		}
		return true
	})
	f.mu.Lock()
	defer f.mu.Unlock()
	for name, ran := range f.ran {
		for id, n := range ran {
			if n > 1 && !twice {
				f.t.Errorf("%s: %s was handled %d times", name, id, n)
			}
		}
	}
	if len(f.outOfOrder) > 0 {
		f.t.Errorf("out of order: %s", strings.Join(f.outOfOrder, ", "))
	}
}
