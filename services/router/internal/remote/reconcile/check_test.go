package reconcile

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

func TestQueueCheck_DrainedOnlyWhenCountersAgree(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		found, arrived int64 // of 30 expected messages; all that are found are on the new broker
		atOnce, later  bool
	}{
		"all found":                 {found: 30, atOnce: true, later: true},
		"four not found":            {found: 26},
		"busy, within the prefetch": {found: 26, arrived: 1, later: true},
		"busy, beyond the prefetch": {found: 10, arrived: 1},
	} {
		a := &account{emptySince: make(map[string]time.Time)}
		drained := func(elapsed time.Duration) bool {
			c := queueCheck{
				before: queueSnapshot{expected: 30, Activity: broker.Activity{Prefetch: 8}},
				total:  driver.Depth{Ready: tc.found}, held: map[string]int64{"old": 0, "new": tc.found},
			}
			c.report.In, c.report.Stored = 30, tc.found
			after := c.before
			after.Arrivals += tc.arrived
			s := c.sample(&after, time.Unix(0, 0).Add(elapsed))
			c.conclude(a, &s, a.Observe(&s))
			return c.isDrained("old")
		}
		got := [3]bool{drained(0), drained(driver.MaxDepthLag / 2), drained(driver.MaxDepthLag)}
		if want := [3]bool{tc.atOnce, tc.atOnce, tc.later}; got != want {
			t.Errorf("%s: drained at the start, middle and end of the window: got %v, want %v", name, got, want)
		}
	}
}
