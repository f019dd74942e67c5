package daemon

import (
	"context"
	"runtime/metrics"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// The allowed garbage must not shrink as the heap grows, or a heap of that size would be collected
// repeatedly.
func TestGCPercent_GarbageGrowsWithHeap(t *testing.T) {
	const mib, rounding = 1 << 20, 1.05 // GOGC is a whole percentage
	for live, before := uint64(mib), 0.0; live < 4<<30; live += mib {
		garbage := float64(max(live, runtimeMinHeap)) / 100 * float64(gcPercent(live, 0))
		if garbage*rounding < before {
			t.Fatalf("%d MiB live allows %.0f MiB of garbage, but 1 MiB less allows %.0f", live/mib, garbage/mib, before/mib)
		}
		before = garbage
		if garbage < minGarbage/rounding || garbage > max(maxGarbage, float64(live)*largeHeapPercent/100)*rounding {
			t.Fatalf("%d MiB live allows %.0f MiB of garbage, which is out of bounds", live/mib, garbage/mib)
		}
	}
}

// The percentage for a small heap would delay the next collection of a grown heap by gigabytes.
func TestGCTuner_AdjustsBeforeNextCollection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var live atomic.Uint64
		go runGCTuner(ctx, func() (uint64, uint64) { return live.Load(), 0 })
		for _, step := range []struct{ live, percent uint64 }{{4 << 20, 1600}, {64 << 20, 100}, {1000 << 20, 25}, {32 << 20, 200}} {
			live.Store(step.live)
			time.Sleep(gcTuneInterval) //nolint:forbidigo // advances the fake clock of synctest
			synctest.Wait()
			if got := currentGCPercent(); got != step.percent {
				t.Errorf("%d MiB live: got GOGC=%d, want %d", step.live>>20, got, step.percent)
			}
		}
	})
}

func TestGCTuner_AllowsMoreGarbageOnlyUnderSustainedLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		const live, rate, load = 400 << 20, 200 << 20, 5 * time.Minute
		began := time.Now()
		go runGCTuner(ctx, func() (uint64, uint64) { return live, uint64(min(time.Since(began), load).Seconds() * rate) })
		for _, step := range []struct {
			at          time.Duration
			least, most uint64
		}{{15 * time.Second, 25, 25}, {load, 90, 100}, {2 * load, 25, 27}} {
			<-time.After(step.at - time.Since(began))
			synctest.Wait()
			if got := currentGCPercent(); got < step.least || got > step.most {
				t.Errorf("after %v: got GOGC=%d, want %d to %d", step.at, got, step.least, step.most)
			}
		}
	})
}

func currentGCPercent() uint64 {
	sample := []metrics.Sample{{Name: "/gc/gogc:percent"}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}
