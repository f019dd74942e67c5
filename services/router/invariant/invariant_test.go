package invariant

import "testing"

func TestChecker_ReportsEachViolation(t *testing.T) {
	c := Checker{Checks: []func(*Report){
		func(r *Report) {
			r.Equal("orders", "in flight", 2, 1)
			r.Equal("orders", "paused", 3, 3)
		},
		func(r *Report) {
			r.Forbid("run-1", "has a summary but has not ended", true)
			r.Forbid("run-2", "has a summary but has not ended", false)
		},
	}}
	const want = "orders: in flight is 2, but should be 1\nrun-1: has a summary but has not ended"
	if err := c.Tick(); err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestChecker_ChecksLargeShardsLessOften(t *testing.T) {
	for size, want := range map[int]int{0: 100, costPerTick: 100, 10 * costPerTick: 10} {
		runs := 0
		c := Checker{Checks: []func(*Report){func(r *Report) {
			runs++
			for range size {
				r.Visit()
			}
		}}}
		for range 100 {
			if err := c.Tick(); err != nil {
				t.Fatal(err)
			}
		}
		if runs != want {
			t.Errorf("size %d: got %d checks in 100 ticks, want %d", size, runs, want)
		}
	}
}
