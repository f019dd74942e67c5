package probe

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"runtime"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
)

const (
	// spinTime is how long a load test keeps a core busy. It exceeds the period of a container's CPU quota.
	spinTime = 200 * time.Millisecond
	// spinInterval is the time between two of those while a peer is suspected, which a busy peer can be permanently.
	spinInterval = 4 * time.Second
)

// stopwatch measures a repeated operation. An operation that has not finished counts with its duration so far.
type stopwatch struct {
	last  time.Duration
	since time.Time // zero unless an operation is in progress
}

func (s *stopwatch) start(now time.Time) {
	if s.since.IsZero() {
		s.since = now
	}
}

func (s *stopwatch) read(now time.Time) time.Duration { return max(s.last, s.elapsed(now)) }

// elapsed returns the duration of the operation in progress, or 0.
func (s *stopwatch) elapsed(now time.Time) time.Duration {
	if s.since.IsZero() {
		return 0
	}
	return now.Sub(s.since)
}

// rate derives a smoothed rate per second from a counter that may restart at 0.
type rate struct {
	total, perSecond float64
	at               time.Time
}

func (r *rate) update(now time.Time, total float64) float64 {
	if !r.at.IsZero() && now.After(r.at) && total >= r.total {
		r.perSecond = (r.perSecond + (total-r.total)/now.Sub(r.at).Seconds()) / 2
	}
	r.total, r.at = total, now
	return r.perSecond
}

// measureScheduling sleeps for about d, and returns the mean time for which it had to wait for a core.
func measureScheduling(ctx context.Context, d time.Duration) time.Duration {
	var total, samples time.Duration
	for end := time.Now().Add(d); time.Until(end) > d/8 && ctx.Err() == nil; samples++ {
		nap := d/8 + rand.N(d/4) //nolint:gosec // the jitter only avoids the rhythm of a CPU quota
		due := time.Now().Add(nap)
		mesh.Sleep(ctx, nap)
		runtime.Gosched() // a goroutine that a timer wakes skips the run queue
		total += time.Since(due)
	}
	return total / max(samples, 1)
}

// measureCapacity keeps a core busy for spinTime, and returns the number of cores that the whole process obtained.
func measureCapacity() float64 {
	began := time.Now()
	before, _ := processUsage()
	for time.Since(began) < spinTime {
		continue
	}
	after, _ := processUsage()
	return (after - before).Seconds() / time.Since(began).Seconds()
}

// Write overwrites the first size bytes of a file, and flushes it if isSynced is set.
func Write(file string, size int, isSynced bool) error {
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	if _, err = f.Write(make([]byte, size)); err == nil && isSynced {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}
