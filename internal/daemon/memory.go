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
	// second. The upper bound is maxGarbage or largeHeapPercent of the live heap, whichever is
	// larger.
	minGarbage       = 64 << 20
	maxGarbage       = 96 << 20
	largeHeapPercent = 25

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
	wg.Go(func() { runGCTuner(ctx, liveHeap) })
	return func() {
		cancel()
		wg.Wait()
	}
}

// runGCTuner keeps the GC percentage in line with the live heap until ctx ends. The percentage for
// a small heap is in the thousands, so it must not stay in effect once the heap has grown. The
// tuner polls, because a cleanup or finalizer can miss a collection when all cores are busy.
func runGCTuner(ctx context.Context, live func() uint64) {
	defer debug.SetGCPercent(defaultGCPercent)
	tick := time.Tick(gcTuneInterval)
	for percent := defaultGCPercent; ; {
		if next := gcPercent(live()); next*10 < percent*9 || next*10 > percent*11 {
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

// gcPercent returns the GOGC value for a live heap of the given size in bytes.
func gcPercent(live uint64) int {
	if live == 0 {
		return defaultGCPercent // no collection has run yet
	}
	live = max(live, runtimeMinHeap)
	limit := max(maxGarbage, live/100*largeHeapPercent)
	return int(min(max(live, minGarbage), limit) * 100 / live)
}

// liveHeap returns the size of the live heap and the stacks at the last collection, in bytes. The runtime applies the
// GC percentage to their sum, and thousands of waiting requests have more stack than heap.
func liveHeap() (size uint64) {
	samples := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/scan/stack:bytes"}}
	metrics.Read(samples)
	for _, sample := range samples {
		if sample.Value.Kind() == metrics.KindUint64 {
			size += sample.Value.Uint64()
		}
	}
	return size
}
