package daemon

import (
	"context"
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync"

	"github.com/waybill-mq/waybill/internal/shard/quota"
)

const (
	// The garbage allowed between collections equals the live heap, as with Go's default, within
	// two bounds. The lower bound, minGarbage, keeps a small heap from being collected many times a
	// second. The upper bound is maxGarbage or largeHeapPercent of the live heap, whichever is
	// larger.
	minGarbage       = 64 << 20
	maxGarbage       = 96 << 20
	largeHeapPercent = 25

	defaultGCPercent = 100 // the default GOGC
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
	wg.Go(func() { runGCTuner(ctx) })
	return func() {
		cancel()
		wg.Wait()
	}
}

// runGCTuner recomputes the GC percentage after every collection. With a stale percentage, a heap
// that has since grown would accumulate too much garbage.
func runGCTuner(ctx context.Context) {
	defer debug.SetGCPercent(defaultGCPercent)
	collected := make(chan struct{}, 1)
	for percent := defaultGCPercent; ; {
		if next := gcPercent(liveHeap()); next*10 < percent*9 || next*10 > percent*11 {
			debug.SetGCPercent(next)
			percent = next
		}
		notifyCollected(collected)
		select {
		case <-collected:
		case <-ctx.Done():
			return
		}
	}
}

// notifyCollected signals collected after the next garbage collection.
func notifyCollected(collected chan<- struct{}) {
	runtime.AddCleanup(new([64]byte), func(collected chan<- struct{}) {
		select {
		case collected <- struct{}{}:
		default:
		}
	}, collected)
}

// gcPercent returns the GOGC value for a live heap of the given size in bytes.
func gcPercent(live uint64) int {
	if live == 0 {
		return defaultGCPercent // no collection has run yet
	}
	limit := max(maxGarbage, live/100*largeHeapPercent)
	return int(min(max(live, minGarbage), limit) * 100 / live)
}

// liveHeap returns the size of the live heap at the last collection, in bytes.
func liveHeap() uint64 {
	sample := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(sample)
	if sample[0].Value.Kind() != metrics.KindUint64 {
		return 0
	}
	return sample[0].Value.Uint64()
}
