package tracing

import "testing"

func TestCounts_ForgetsOnlyUnusedKeys(t *testing.T) {
	var c Counts
	used, unused := Key{Execution: "used"}, Key{Execution: "unused"}
	c.Set(unused, 1)
	for i := range 3 * rememberedCounts {
		if i%(rememberedCounts-1) == 0 {
			c.Set(used, 7)
		}
		c.Set(Key{Variant: int64(i)}, 1)
		if n, _ := c.Get(used); n != 7 {
			t.Fatalf("after %d other keys: got %d, want 7", i+1, n)
		}
	}
	if _, ok := c.Get(unused); ok || len(c.recent)+len(c.older) > 2*rememberedCounts {
		t.Errorf("got %d keys, with the unused one: %t; want at most %d without it", len(c.recent)+len(c.older), ok, 2*rememberedCounts)
	}
}
