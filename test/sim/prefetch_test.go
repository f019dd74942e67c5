//go:build sim

package sim

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/testseed"
	"github.com/waybill-mq/waybill/test/harness"
)

// roundTrip is the delay that the link of a distant worker adds.
const roundTrip = 20 * time.Millisecond

func (w *world) newDistantHost(name string) *host {
	return &host{net: w.net, name: name, delay: roundTrip / 2}
}

// withTasks runs scenario on a world with three routers.
func withTasks(t *testing.T, scenario func(*fixture, *taskLog)) {
	withThreeRouters(t, builtinBroker, func(f *flow) { scenario(&f.fixture, newTaskLog(f.world)) })
}

// serve starts a distant worker for a route in all executions.
func (g *taskLog) serve(route string, concurrency int, opts ...client.WorkOption) {
	w := g.w
	h := w.limited(concurrency, g.handle)
	_, err := w.connect(w.newDistantHost("worker")).WorkAll(w.Context(), route, h, append(opts, client.Concurrency(concurrency))...)
	w.must(err)
}

func (w *world) wantBusy(runs []taskRun, slots int, want float64) {
	w.Helper()
	got := busyShare(runs, slots)
	w.Logf("busy share: %.3f", got)
	if got < want {
		w.Errorf("got a busy share of %.3f, want at least %.2f", got, want)
	}
}

// Without prefetch, the share would be duration / (duration + roundTrip).
func TestPrefetch_KeepsDistantWorkerBusy(t *testing.T) {
	for _, c := range []struct {
		executions, concurrency int
		duration                time.Duration
	}{{1, 10, 10 * time.Millisecond}, {20, 10, 10 * time.Millisecond}, {1, 1, time.Millisecond}, {20, 4, 40 * time.Millisecond}} {
		t.Run(fmt.Sprintf("%d executions, %d handlers of %v", c.executions, c.concurrency, c.duration), func(t *testing.T) {
			withTasks(t, func(f *fixture, g *taskLog) {
				for range c.executions {
					g.start(f.producer, level{Route: splitRoute, Copies: 1000 / c.executions, Duration: c.duration}, level{Route: sinkRoute, Copies: 1})
				}
				g.serve(splitRoute, c.concurrency)
				g.serve(sinkRoute, c.concurrency)
				g.wantFinished(f.producer)
				f.wantBusy(g.runsOf(splitRoute), c.concurrency, 0.95)
			})
		})
	}
}

// Each stage alone could fill the worker.
func TestPrefetch_StagesShareCapacity(t *testing.T) {
	const capacity, longestGap = 4, 1500 * time.Millisecond
	for _, slow := range []time.Duration{10 * time.Millisecond, 300 * time.Millisecond} {
		t.Run(slow.String(), func(t *testing.T) {
			withTasks(t, func(f *fixture, g *taskLog) {
				for range 3 {
					g.start(f.producer, level{Route: splitRoute, Copies: 200, Duration: 5 * time.Millisecond})
					g.start(f.producer, level{Route: sinkRoute, Copies: 100, Duration: slow})
				}
				c := f.connect(f.newDistantHost("worker"), client.Application("shop", nil), client.WorkerConcurrency(capacity))
				h := f.limited(capacity, g.handle)
				for _, route := range []string{splitRoute, sinkRoute} {
					_, err := c.WorkAll(f.Context(), route, h, client.Concurrency(capacity))
					f.must(err)
				}
				began := time.Now()
				g.wantFinished(f.producer)
				f.wantBusy(g.runs, capacity, 0.85)
				for _, route := range []string{splitRoute, sinkRoute} {
					if got := longestPause(began, g.runsOf(route)); got > longestGap {
						f.Errorf("got no run of %s for %v, want at most %v", route, got, longestGap)
					}
				}
			})
		})
	}
}

// longestPause returns the longest time without a start, from a given time to the last run.
func longestPause(from time.Time, runs []taskRun) (longest time.Duration) {
	for _, r := range runs {
		longest, from = max(longest, r.start.Sub(from)), r.start
	}
	return longest
}

const (
	backlogSize = 400
	// obstacleAt is the position of the obstacle. The window has opened by then.
	obstacleAt = 300
)

// backlog is a queue of fast messages with one obstacle, whose handler the test provides.
type backlog struct {
	*fixture

	ids     []string
	reached chan struct{} // receives a value when the obstacle starts

	mu     sync.Mutex
	starts map[string][]time.Time // by message id
}

func withBacklog(t *testing.T, scenario func(*backlog)) {
	for _, broker := range variants(backends...) {
		t.Run(string(broker), func(t *testing.T) {
			simulate(t, testseed.Seed(t), broker, func(w *world) {
				b := &backlog{fixture: &fixture{w, w.connect(w.newHost("producer"))}, reached: make(chan struct{}, 100), starts: map[string][]time.Time{}}
				for range backlogSize {
					b.ids = append(b.ids, b.publish())
				}
				scenario(b)
			})
		})
	}
}

// serve starts a worker with one slot. A failed attempt is the last one.
func (b *backlog) serve(h *host, obstacle func(context.Context)) *client.Worker {
	handle := func(ctx context.Context, d *client.Delivery) error {
		b.mu.Lock()
		b.starts[d.ID] = append(b.starts[d.ID], time.Now())
		b.mu.Unlock()
		if d.ID == b.ids[obstacleAt] {
			b.reached <- struct{}{}
			obstacle(ctx)
		}
		sleep(ctx, time.Millisecond)
		return nil
	}
	w, err := b.connect(h, client.DrainTimeout(5*time.Second)).Work(b.Context(), "e", "r", b.limited(1, handle), client.Concurrency(1), client.MaxRetries(1))
	b.must(err)
	return w
}

// awaitObstacle returns the start of the obstacle, once it has verified that deliveries wait behind it.
func (b *backlog) awaitObstacle() time.Time {
	b.Helper()
	harness.Receive(b.T, "the obstacle", b.reached)
	began := time.Now()
	time.Sleep(roundTrip) // the earlier outcomes arrive
	if q := b.awaitQueue("the queue", func(wire.QueueInfo) bool { return true }); q.InFlight < 5 {
		b.Fatalf("got %d deliveries in flight, want at least 5", q.InFlight)
	}
	return began
}

// wantRestStarted checks that each message behind the obstacle has started once, by the deadline.
func (b *backlog) wantRestStarted(deadline time.Time) {
	b.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	for i, id := range b.ids[obstacleAt+1:] {
		if got := b.starts[id]; len(got) != 1 || got[0].After(deadline) {
			b.Fatalf("message %d behind the obstacle started at %v, want once by %v", i+1, got, deadline)
		}
	}
}

// wantOrder checks that the messages have started in the order of their publishes.
func (b *backlog) wantOrder() {
	b.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	if !slices.IsSortedFunc(b.ids, func(x, y string) int { return b.starts[x][0].Compare(b.starts[y][0]) }) {
		b.Error("got messages that overtook earlier ones, want the order of the queue")
	}
}

func blockFor(d time.Duration) func(context.Context) {
	return func(ctx context.Context) { sleep(ctx, d) }
}

func TestPrefetch_WaitingDeliveriesMoveToIdleWorker(t *testing.T) {
	withBacklog(t, func(b *backlog) {
		b.serve(b.newDistantHost("worker"), blockFor(20*time.Second))
		began := b.awaitObstacle()
		b.serve(b.newHost("idle"), blockFor(0))
		b.wantTotals(totals{acknowledged: backlogSize})
		b.wantRestStarted(began.Add(500 * time.Millisecond))
	})
}

func TestPrefetch_ResumesInOrderAfterSlowHandler(t *testing.T) {
	withBacklog(t, func(b *backlog) {
		b.serve(b.newDistantHost("worker"), blockFor(time.Second))
		began := b.awaitObstacle()
		b.wantTotals(totals{acknowledged: backlogSize})
		b.wantRestStarted(began.Add(2 * time.Second)) // without prefetch, it takes 3.3 s
		if got := b.starts[b.ids[obstacleAt+1]][0].Sub(began) - time.Second; got > 2*roundTrip {
			b.Errorf("the worker was idle for %v after the obstacle, want at most %v", got, 2*roundTrip)
		}
		b.wantOrder()
	})
}

// The worker declines its waiting deliveries after 100 ms. Later ones arrive only when its slot is free again.
func TestPrefetch_DelayedDeliveriesDoNotOvertakeDeclinedOnes(t *testing.T) {
	withBacklog(t, func(b *backlog) {
		h := b.newDistantHost("worker")
		b.serve(h, func(ctx context.Context) {
			h.stall(both, 200*time.Millisecond)
			sleep(ctx, 150*time.Millisecond)
		})
		b.wantTotals(totals{acknowledged: backlogSize})
		b.wantOrder()
	})
}

func TestPrefetch_DrainReturnsWaitingDeliveries(t *testing.T) {
	withBacklog(t, func(b *backlog) {
		w := b.serve(b.newDistantHost("worker"), blockFor(4*roundTrip))
		began := b.awaitObstacle()
		b.must(w.Stop(b.Context()))
		if got := len(b.starts); got != obstacleAt+1 {
			b.Errorf("got %d started messages, want %d", got, obstacleAt+1)
		}
		b.serve(b.newHost("successor"), blockFor(0))
		b.wantTotals(totals{acknowledged: backlogSize})
		b.wantRestStarted(began.Add(time.Second))
	})
}

func TestPrefetch_CancelledDeliveriesNeverStart(t *testing.T) {
	withBacklog(t, func(b *backlog) {
		b.serve(b.newDistantHost("worker"), blockFor(time.Second))
		b.awaitObstacle()
		_, err := b.producer.CancelExecution(b.Context(), "e")
		b.must(err)
		time.Sleep(10 * time.Second)
		if got := len(b.starts); got != obstacleAt+1 {
			b.Errorf("got %d started messages, want %d", got, obstacleAt+1)
		}
	})
}

func TestPrefetch_WaitingDeliveriesAreNotBlamedForCrash(t *testing.T) {
	withBacklog(t, func(b *backlog) {
		h := b.newDistantHost("worker")
		b.serve(h, blockFor(forever))
		b.awaitObstacle()
		h.cut(forever)
		b.serve(b.newHost("successor"), blockFor(0))
		q := b.awaitQueue("all acknowledgments", func(q wire.QueueInfo) bool { return q.Counters[wire.CountAcknowledged] == backlogSize })
		if got := q.Counters[wire.CountWorkerLost]; got > 1 {
			b.Errorf("got %d deliveries counted as lost, want at most the running one", got)
		}
		b.wantRestStarted(time.Now())
	})
}

// Each crash also loses the acknowledgments that are still on the link.
func TestPrefetch_PoisonMessageIsOnlyDeadLetter(t *testing.T) {
	const maxLosses = 20
	withBacklog(t, func(b *backlog) {
		for crashes := 0; crashes == 0 || b.isReachedWithin(aftermath); crashes++ {
			if crashes > maxLosses+1 { // the first crash does not count, because the message was prefetched
				b.Fatalf("got %d crashes, want a dead letter", crashes)
			}
			h, isSubscribed := b.newDistantHost("worker"), make(chan struct{})
			b.serve(h, func(context.Context) {
				<-isSubscribed
				h.cut(forever)
				sleep(b.Context(), forever)
			})
			close(isSubscribed)
		}
		q := b.awaitQueue("the queue to drain", func(q wire.QueueInfo) bool { return !isBusy(q) })
		if got := q.Counters[wire.CountAcknowledged]; got != backlogSize-1 || q.Dead != 1 {
			b.Errorf("got %d acknowledged and %d dead, want %d and 1", got, q.Dead, backlogSize-1)
		}
		if got := q.Counters[wire.CountWorkerLost]; got != maxLosses {
			b.Errorf("got %d deliveries counted as lost, want only the %d of the poison message", got, maxLosses)
		}
	})
}

func (b *backlog) isReachedWithin(d time.Duration) bool {
	select {
	case <-b.reached:
		return true
	case <-time.After(d):
		return false
	}
}

// A listener has one attempt, and here no concurrency of its own.
func TestPrefetch_ListenerKeepsDefaultConcurrencyAndLosesNothing(t *testing.T) {
	const messages = 2000
	withQueue(t, func(f *fixture) {
		var started atomic.Int64
		handle := func(ctx context.Context, _ *client.Delivery) error {
			if n := started.Add(1) - messages/2; n > 0 && n <= protocol.DefaultConcurrency {
				sleep(ctx, time.Second) // the waiting deliveries are declined
			}
			sleep(ctx, 5*time.Millisecond)
			return nil
		}
		_, err := f.connect(f.newDistantHost("worker")).Listen(f.Context(), topic, f.limited(protocol.DefaultConcurrency, handle))
		f.must(err)
		_, err = f.producer.PublishMany(f.Context(), slices.Repeat([]client.Message{{To: client.Topic(topic)}}, messages))
		f.must(err)
		time.Sleep(3 * time.Second) // without prefetch, it takes 6 s
		if got := started.Load(); got != messages {
			f.Errorf("got %d runs, want %d", got, messages)
		}
	})
}
