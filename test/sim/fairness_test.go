//go:build sim

package sim

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// The worker is the bottleneck, so the router sets the busy tenant's jobs aside for it.
func TestFairness_TenantWaitsTwoJobsAndLimitHoldsOverCrash(t *testing.T) {
	const backlog, job, limit = 1500, 10 * time.Second, 3
	withQueue(t, func(f *fixture) {
		_, err := f.producer.Define(f.Context(), "jobs", client.Concurrent(), client.GroupField("tenant"))
		f.must(err)
		enqueue := func(tenant string) {
			_, err := f.producer.Enqueue(f.Context(), "jobs", "f", []byte(`{"tenant":"`+tenant+`"}`))
			f.must(err)
		}
		for range backlog {
			enqueue("busy")
		}
		var mu sync.Mutex
		running, peak, others := 0, 0, make(chan time.Time, 1)
		addRunning := func(n int) {
			mu.Lock()
			defer mu.Unlock()
			running += n
			peak = max(peak, running)
		}
		work := func(concurrency int) {
			c := f.connect(f.newHost("worker"), client.DrainTimeout(100*time.Millisecond))
			_, err := c.Handle(f.Context(), "default", "f", func(ctx context.Context, _ []byte) ([]byte, error) {
				if client.JobFromContext(ctx).Group != "busy" {
					others <- time.Now()
					return nil, nil
				}
				addRunning(1)
				defer addRunning(-1)
				sleep(ctx, job)
				return nil, nil
			}, client.Concurrency(concurrency))
			f.must(err)
		}
		wantTurn := func(when string) {
			time.Sleep(job + job/3)
			enqueue("other")
			published := time.Now()
			if waited := harness.Receive(f.T, "the other tenant's job", others).Sub(published); waited > 2*job {
				f.Errorf("%s: the other tenant waited %v, want at most %v", when, waited, 2*job)
			}
		}
		work(1)
		wantTurn("at first")
		f.crashAndRestart()
		wantTurn("after a crash")

		_, err = f.producer.Define(f.Context(), "jobs", client.GroupConcurrency(limit))
		f.must(err)
		work(8)
		wantTurn("with a group limit")
		f.crashAndRestart()
		wantTurn("with a group limit, after a crash")
		mu.Lock()
		defer mu.Unlock()
		if peak != limit {
			f.Errorf("got up to %d running jobs of one tenant, want %d", peak, limit)
		}
	})
}
