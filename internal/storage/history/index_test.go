package history

import (
	"math/rand/v2"
	"slices"
	"testing"
)

func TestIndex_FindsAllBatchesWhileGrowingAndShrinking(t *testing.T) {
	const entries = 3000
	random := rand.New(rand.NewPCG(1, 2))
	var x index
	var live []slot
	for step := range 2 * entries {
		x.reserve(1)
		if step < entries {
			live = append(live, slot{-random.Uint32N(2000), uint32(step + 1)}) // hashes repeat, and wrap around the table's end
			x.add(live[step])
		} else {
			i := random.IntN(len(live))
			x.remove(live[i])
			live = slices.Delete(live, i, i+1)
		}
		for i := 0; step%500 == 0 && i < len(live); i++ {
			if !slices.Contains(slices.Collect(x.batches(live[i].hash)), live[i].batch) {
				t.Fatalf("step %d: %+v was not found", step, live[i])
			}
		}
	}
	if x.used != 0 || len(x.slots) != 64 {
		t.Errorf("got %d of %d slots in use, want 0 of 64", x.used, len(x.slots))
	}
}
