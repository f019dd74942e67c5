//go:build sim

package sim

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/x/testseed"
	"github.com/waybill-mq/waybill/test/harness"
)

// startLog records the payloads that a distant worker with one slot starts. A handler takes a millisecond.
type startLog struct {
	*fixture

	mu       sync.Mutex
	payloads []string
	times    []time.Time
}

// withKeyedBacklog publishes backlogSize numbered messages, whose number is also their unique key if hasKeys is set.
func withKeyedBacklog(t *testing.T, hasKeys bool, scenario func(*startLog)) {
	simulate(t, testseed.Seed(t), builtinBroker, func(w *world) {
		g := &startLog{fixture: &fixture{w, w.connect(w.newHost("producer"))}}
		for i := range backlogSize {
			var opts []client.PublishOption
			if hasKeys {
				opts = append(opts, client.UniqueKey(strconv.Itoa(i)))
			}
			g.send(strconv.Itoa(i), opts...)
		}
		scenario(g)
	})
}

func (g *startLog) send(payload string, opts ...client.PublishOption) {
	g.Helper()
	harness.Publish(g, g.producer, client.Queue("e", "r"), payload, opts...)
}

// serve returns when the handler of obstacleAt has started. That handler takes the given time.
func (g *startLog) serve(obstacle time.Duration, opts ...client.WorkOption) {
	reached := make(chan struct{})
	handle := func(ctx context.Context, d *client.Delivery) error {
		g.mu.Lock()
		g.payloads, g.times = append(g.payloads, string(d.Data)), append(g.times, time.Now())
		g.mu.Unlock()
		if string(d.Data) == strconv.Itoa(obstacleAt) {
			close(reached)
			sleep(ctx, obstacle)
		}
		sleep(ctx, time.Millisecond)
		return nil
	}
	_, err := g.connect(g.newDistantHost("worker")).Work(g.Context(), "e", "r", g.limited(1, handle), append(opts, client.Concurrency(1))...)
	g.must(err)
	harness.Receive(g.T, "the obstacle", reached)
}

// await returns the log once it has n entries, and no further handler has started for a second.
func (g *startLog) await(n int) ([]string, []time.Time) {
	g.Helper()
	time.Sleep(backlogSize*(roundTrip+time.Millisecond) + time.Second)
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.payloads) != n {
		g.Fatalf("got %d starts, want %d", len(g.payloads), n)
	}
	return g.payloads, g.times
}

// Without prefetch, a hundred messages take 2.1 s.
func TestPrefetch_AppliesWithQueueOptions(t *testing.T) {
	for _, c := range []struct {
		name    string
		hasKeys bool
		options []client.WorkOption
	}{
		{"priorities", false, []client.WorkOption{client.MaxPriority(10)}},
		{"unique keys", true, nil},
		{"rate limit", false, []client.WorkOption{client.RateLimit("100000/1s")}},
		{"group rate limit", false, []client.WorkOption{client.GroupRateLimit("100000/1s")}},
	} {
		t.Run(c.name, func(t *testing.T) {
			withKeyedBacklog(t, c.hasKeys, func(g *startLog) {
				g.serve(0, c.options...)
				_, times := g.await(backlogSize)
				if got, want := times[backlogSize-1].Sub(times[backlogSize-101]), 120*time.Millisecond; got > want {
					g.Errorf("the last hundred messages took %v, want at most %v", got, want)
				}
			})
		})
	}
}

func TestPrefetch_UrgentMessageWaitsBriefly(t *testing.T) {
	for _, c := range []struct{ obstacle, want time.Duration }{{0, 2 * roundTrip}, {time.Second, time.Second + 2*roundTrip}} {
		t.Run(c.obstacle.String(), func(t *testing.T) {
			withKeyedBacklog(t, false, func(g *startLog) {
				g.serve(c.obstacle, client.MaxPriority(10))
				g.send("urgent", client.Priority(10))
				storedAt := time.Now()
				payloads, times := g.await(backlogSize + 1)
				i := slices.Index(payloads, "urgent")
				if got := times[i].Sub(storedAt); got > c.want {
					g.Errorf("the urgent message waited %v, want at most %v", got, c.want)
				}
				if got := times[i-1].Sub(storedAt); got > 100*time.Millisecond {
					g.Errorf("another message started %v after the urgent one was stored, want at most 100ms", got)
				}
			})
		})
	}
}

// The worker starts the message behind a short obstacle, and declines the one behind a long obstacle.
func TestPrefetch_ReplacementFollowsOrDisplacesPrefetchedMessage(t *testing.T) {
	next := strconv.Itoa(obstacleAt + 1)
	for _, c := range []struct {
		obstacle time.Duration
		want     []string
	}{{3 * roundTrip, []string{next, "new"}}, {time.Second, []string{"new"}}} {
		t.Run(c.obstacle.String(), func(t *testing.T) {
			withKeyedBacklog(t, true, func(g *startLog) {
				g.serve(c.obstacle)
				g.send("new", client.UniqueKey(next), client.Replace())
				payloads, _ := g.await(backlogSize - 1 + len(c.want))
				if got := slices.DeleteFunc(payloads, func(p string) bool { return p != next && p != "new" }); !slices.Equal(got, c.want) {
					g.Errorf("got the starts %v for the key, want %v", got, c.want)
				}
			})
		})
	}
}
