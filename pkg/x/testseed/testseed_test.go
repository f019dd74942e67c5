package testseed

import "testing"

func TestRandom_DependsOnlyOnSeed(t *testing.T) {
	draw := func(seed string) uint64 {
		t.Setenv("WAYBILL_SEED", seed)
		return Random(t).Uint64()
	}
	if got, want := draw(""), draw("1"); got != want {
		t.Errorf("without a seed: got %d, want %d as for seed 1", got, want)
	}
	if got := draw("2"); got == draw("1") {
		t.Errorf("got %d for seeds 1 and 2, want different values", got)
	}
}
