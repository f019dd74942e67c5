package client

import (
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

const testTimeout = 3 * time.Minute

// concurrencyProbe runs jobs on a limiter and records the peak concurrency.
type concurrencyProbe struct {
	pool    *limiter[int]
	current atomic.Int32
	peak    atomic.Int32
	ran     atomic.Int32
	running func(job int)
}

func newConcurrencyProbe(c *workerPool, limit int, running func(job int)) *concurrencyProbe {
	k := &concurrencyProbe{running: running}
	k.pool = newLimiter(c, limit, k.run)
	return k
}

func (k *concurrencyProbe) run(job int) {
	defer k.pool.release()
	defer k.current.Add(-1)
	n := k.current.Add(1)
	for peak := k.peak.Load(); n > peak && !k.peak.CompareAndSwap(peak, n); peak = k.peak.Load() {
	}
	k.ran.Add(1)
	k.running(job)
}

func (k *concurrencyProbe) end(t *testing.T) {
	t.Helper()
	k.pool.close()
	select {
	case <-k.pool.ended:
	case <-time.After(testTimeout):
		t.Fatalf("limiter did not finish; %d jobs ran", k.ran.Load())
	}
}

func TestLimiter_SharedPoolKeepsEachLimit(t *testing.T) {
	const jobs = 2000
	var c workerPool
	pools := make([]*concurrencyProbe, 8)
	var submitting sync.WaitGroup
	for i := range pools {
		pools[i] = newConcurrencyProbe(&c, i+1, func(job int) {
			if job%97 == 0 {
				runtime.Goexit() // terminates the pool goroutine
			}
			runtime.Gosched()
		})
		submitting.Go(func() {
			for job := range jobs {
				if !pools[i].pool.submit(job) {
					t.Error("submit() = false, want true")
				}
			}
		})
	}
	submitting.Wait()
	for i, k := range pools {
		k.end(t)
		if ran, peak := k.ran.Load(), int(k.peak.Load()); ran != jobs || peak > i+1 {
			t.Errorf("limit %d: %d of %d jobs ran with peak concurrency %d", i+1, ran, jobs, peak)
		}
		if k.pool.submit(0) {
			t.Error("submit() = true after close, want false")
		}
	}
	c.close()
}

func TestLimiter_StartsJobsInOrder(t *testing.T) {
	var c workerPool
	var order []int
	k := newConcurrencyProbe(&c, 1, func(job int) { order = append(order, job) })
	for job := range 1000 {
		k.pool.submit(job)
	}
	k.end(t)
	if !slices.IsSorted(order) || len(order) != 1000 {
		t.Errorf("got %d jobs, sorted = %v; want 1000, true", len(order), slices.IsSorted(order))
	}
	c.close()
}

func TestWorkerPool_ReusesGoroutinesAndCloses(t *testing.T) {
	var c workerPool
	for range 100 {
		c.run(func(*goroutine) {})
		c.awaitIdle(t, 1) // the same goroutine is reused
	}
	c.close()
	late := make(chan struct{})
	c.run(func(*goroutine) { close(late) }) // a handler that outlived Close
	<-late
}

func (c *workerPool) awaitIdle(t *testing.T, want int) {
	t.Helper()
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for deadline := time.Now().Add(testTimeout); time.Now().Before(deadline); <-tick.C {
		c.mu.Lock()
		n := len(c.idle)
		c.mu.Unlock()
		if n == want {
			return
		}
	}
	t.Fatalf("timed out waiting for %d idle goroutines", want)
}
