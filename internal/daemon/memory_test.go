package daemon

import "testing"

// The allowed garbage must not shrink as the heap grows, or a heap of that size would be collected
// repeatedly.
func TestGCPercent_GarbageGrowsWithHeap(t *testing.T) {
	const mib, rounding = 1 << 20, 1.05 // GOGC is a whole percentage
	for live, before := uint64(mib), 0.0; live < 4<<30; live += mib {
		garbage := float64(live) / 100 * float64(gcPercent(live))
		if garbage*rounding < before {
			t.Fatalf("%d MiB live allows %.0f MiB of garbage, but 1 MiB less allows %.0f", live/mib, garbage/mib, before/mib)
		}
		before = garbage
		if garbage < minGarbage/rounding || garbage > max(maxGarbage, float64(live)*largeHeapPercent/100)*rounding {
			t.Fatalf("%d MiB live allows %.0f MiB of garbage, which is out of bounds", live/mib, garbage/mib)
		}
	}
}
