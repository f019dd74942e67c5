package ledger

import (
	"testing"
	"time"
)

func TestThrottle_PausesWhileCompactionIsBehind(t *testing.T) {
	t.Parallel()
	var throttle Throttle
	expect := func(when string, want bool) {
		t.Helper()
		if got := throttle.admit(1000); got != want {
			t.Errorf("%s: got admit %v, want %v", when, got, want)
		}
	}
	now := time.Now()
	expect("inactive", true)
	throttle.refill(now, 10, false)
	expect("batch larger than the credit", true)
	expect("credit used up", false)
	throttle.refill(now, 10, true)
	expect("compaction behind", false)
	throttle.refill(now.Add(maxThrottlePause), 10, true)
	expect("after the longest pause", true)
}
