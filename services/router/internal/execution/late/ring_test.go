package late

import "testing"

func TestRing_ForgetsOldestFirst(t *testing.T) {
	t.Parallel()
	var r ring[int]
	for value := range 5 {
		r.add(value, 3)
	}
	for value, want := range []bool{false, false, true, true, true, false} {
		if _, got := r.find(func(v int) bool { return v == value }); got != want {
			t.Errorf("value %d: got found=%v, want %v", value, got, want)
		}
	}
}
