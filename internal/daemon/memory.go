package daemon

import (
	"context"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/quota"
)

const (
	// The garbage allowed between collections equals the live heap, as with Go's default, within
	// two bounds. The lower bound, minGarbage, keeps a small heap from being collected many times a
	// second. The upper bound is the largest of maxGarbage, largeHeapPercent of the live heap, and
	// what the process allocates in sustainedInterval, on average over about rateWindow. A burst that
	// fills a backlog thus needs little extra memory, while a sustained load is not slowed down by
	// marking a large heap twice a second.
	minGarbage        = 64 << 20
	maxGarbage        = 96 << 20
	largeHeapPercent  = 25
	sustainedInterval = 3 * time.Second
	rateWindow        = 2 * time.Minute

	defaultGCPercent = 100 // the default GOGC
	// The runtime does not collect a heap that is smaller than GOGC percent of runtimeMinHeap.
	runtimeMinHeap = 4 << 20

	// gcTuneInterval is shorter than the time that a busy service needs to allocate minGarbage.
	gcTuneInterval = 50 * time.Millisecond
)

// TuneGC adjusts the GC target to the live heap until stop is called. It keeps garbage from
// doubling a large heap, such as one with a million queued messages, and avoids frequent
// collections of a small one. An explicit GOGC disables this tuning. TuneGC also sets the runtime's
// memory limit to quota.MemoryLimit. Call it before the service replays its logs at startup,
// because that is when memory use peaks.
func TuneGC() (stop func()) {
	if limit := quota.MemoryLimit(); limit > 0 {
		debug.SetMemoryLimit(limit)
	}
	if os.Getenv("GOGC") != "" {
		return func() {}
	}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { runGCTuner(ctx, readHeap) })
	return func() {
		cancel()
		wg.Wait()
	}
}

// runGCTuner keeps the GC percentage in line with the live heap until ctx ends. The percentage for
// a small heap is in the thousands, so it must not stay in effect once the heap has grown. The
// tuner polls, because a cleanup or finalizer can miss a collection when all cores are busy.
func runGCTuner(ctx context.Context, read func() (live, allocated uint64)) {
	defer debug.SetGCPercent(defaultGCPercent)
	tick := time.Tick(gcTuneInterval)
	var rate float64 // bytes per second, as an exponential moving average
	_, previous := read()
	for percent := defaultGCPercent; ; {
		live, allocated := read()
		rate += (float64(allocated-previous) - rate*gcTuneInterval.Seconds()) / rateWindow.Seconds()
		previous = allocated
		if next := gcPercent(live, rate); next*10 < percent*9 || next*10 > percent*11 {
			debug.SetGCPercent(next)
			percent = next
		}
		select {
		case <-tick:
		case <-ctx.Done():
			return
		}
	}
}

// gcPercent returns the GOGC value for the bytes of a live heap and the bytes allocated per second.
func gcPercent(live uint64, rate float64) int {
	if live == 0 {
		return defaultGCPercent // no collection has run yet
	}
	live = max(live, runtimeMinHeap)
	limit := max(maxGarbage, live/100*largeHeapPercent, uint64(rate*sustainedInterval.Seconds()))
	return int(min(max(live, minGarbage), limit) * 100 / live)
}

// readHeap returns the bytes of the live heap and the stacks at the last collection, and all bytes allocated so far. The
// runtime applies the GC percentage to the former, and thousands of waiting requests have more stack than heap.
func readHeap() (live, allocated uint64) {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/stack:bytes"}, {Name: "/gc/heap/allocs:bytes"}}
	metrics.Read(samples)
	return samples[0].Value.Uint64() + samples[1].Value.Uint64(), samples[2].Value.Uint64()
}
