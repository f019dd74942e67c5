//go:build integration

package scale_test

import (
	"context"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// workload is many executions with many routes and one message per queue.
type workload struct {
	executions, routes int
	active, worked     int // executions with workers, and routes with a worker in each
}

func (e workload) queue(number int) (execution, route string) {
	return "run-" + strconv.Itoa(number/e.routes), "step-" + strconv.Itoa(number%e.routes)
}

// isWorked reports whether the numbered queue has a worker.
func (e workload) isWorked(number int) bool {
	return number/e.routes < e.active && number%e.routes < e.worked
}

func (e workload) queues() int { return e.executions * e.routes }

func (e workload) publish(p *loadPublisher) {
	for i := range e.queues() {
		p.publish(client.Queue(e.queue(i)), i)
	}
	p.finish()
}

// work concurrently starts workers on the queues whose numbers satisfy the predicate.
func (e workload) work(t *testing.T, m *harness.Mesh, b *deliveryCounter, of func(number int) bool) {
	t.Helper()
	const share = 500 // queues per client
	var chosen []int
	for i := range e.queues() {
		if of(i) {
			chosen = append(chosen, i)
		}
	}
	for len(chosen) > 0 {
		some := chosen[:min(share, len(chosen))]
		chosen = chosen[len(some):]
		c := m.Connect()
		var registering sync.WaitGroup
		for _, i := range some {
			registering.Go(func() {
				execution, route := e.queue(i)
				if _, err := c.Work(t.Context(), execution, route, b.handle); err != nil {
					t.Errorf("working %s of %s: %v", route, execution, err)
				}
			})
		}
		registering.Wait()
	}
}

// The full size is 500,000 queues, of which few have workers and one has a stuck handler. No
// message may be lost across the restart.
func TestManyQueues_UseLittleMemoryAndRestartQuickly(t *testing.T) {
	parallelUnlessSoak(t)
	const behind = 100 // backlog of the stuck queue
	e := soakOr(t, workload{10_000, 50, 1000, 4}, workload{100, 50, 10, 4})
	drain := soakOr(t, "10s", "8s") // the stuck handler uses the whole timeout
	m := harness.Start(t, "--drain-timeout", drain)
	c := m.Connect()
	stuck := newDeliveryCounter(t, behind)
	release := hang(t, c, stuck)
	p := startPublishing(t, c, 128)
	publishing := timed(func() { e.publish(p) })
	for i := range behind {
		p.publish(client.Queue("stuck", "r"), i)
	}
	p.finish()
	b := newDeliveryCounter(t, e.queues())
	working := timed(func() {
		e.work(t, m, b, e.isWorked)
		b.await(e.active*e.worked, harness.Timeout)
	})
	awaitCount(t, m, wire.CountAcknowledged, e.active*e.worked)
	memory := m.Process().Memory()

	exiting := timed(func() {
		m.Terminate()
		if code := m.Exit(harness.Timeout); code != 0 {
			t.Errorf("unexpected exit code %d", code)
		}
	})
	restarting := timed(m.Restart)
	again := m.Process().Memory()
	load := m.Stats()["router"]
	if left := load.Gauges["messages_ready"] + load.Gauges["messages_in_flight"]; left != float64(e.queues()-e.active*e.worked+behind) {
		t.Errorf("after the restart the mesh holds %v messages (%v), want %d", left, load.Gauges, e.queues()-e.active*e.worked+behind)
	}
	listing := m.Run("queue", "ls", "run-20")
	if n := strings.Count(listing.Stdout, "/queue/"); listing.Code != 0 || n != e.routes {
		t.Errorf("queue ls of one execution: got %d queues, want %d: %s", n, e.routes, listing.Stderr)
	}
	later := func(number int) bool { return number/e.routes == e.executions-1 } // queues that had no worker before the restart
	e.work(t, m, b, later)
	b.await(e.active*e.worked+e.routes, harness.Timeout)
	b.wantOnce(func(number int) bool { return e.isWorked(number) || later(number) })
	release()
	stuck.await(behind, harness.Timeout)
	stuck.wantOnce(all)
	logResultf(t, "%d queues, %d with workers: %d MiB (peak %d), %d MiB after a restart (peak %d); published in %v, handled in %v, exit %v, restart %v",
		e.queues(), e.active*e.worked, memory.Now/mebibyte, memory.Peak/mebibyte, again.Now/mebibyte, again.Peak/mebibyte, publishing, working, exiting, restarting)
	checkBound(t, "memory", max(memory.Peak, again.Peak), 1024*mebibyte)
	checkBound(t, "exit", exiting, 10*time.Second)
	checkBound(t, "restart", restarting, 5*time.Second)
}

// hang starts a worker whose handler blocks until release is called.
func hang(t *testing.T, c *client.Client, b *deliveryCounter) (release func()) {
	t.Helper()
	released := make(chan struct{})
	h := func(ctx context.Context, d *client.Delivery) error {
		select {
		case <-released:
			return b.handle(ctx, d)
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	if _, err := c.Work(t.Context(), "stuck", "r", h, client.Concurrency(1), client.Timeout(handlerTimeout)); err != nil {
		t.Fatal(err)
	}
	return sync.OnceFunc(func() { close(released) })
}

// awaitCount waits until a router counter reaches n.
func awaitCount(t *testing.T, m *harness.Mesh, counter string, n int) {
	t.Helper()
	harness.Await(t, strconv.Itoa(n)+" "+counter, func() bool { return m.Stats()["router"].Counters[counter] >= uint64(n) })
}
