package ledger

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
)

func TestDedup_KeepsItsWindowAfterClockWentBack(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		w, a, _ := stageWorld(t)
		publish := func(number byte) {
			if err := a.acceptInSlot(number, uint64(number)); err != nil {
				t.Fatal(err)
			}
			w.finish(t)
		}
		pass := func(d time.Duration) {
			w.clock += int64(d)
			if restarts {
				a = a.successor(t)
			}
		}
		pass(time.Hour)
		publish(1)
		before := a.l.time
		pass(-time.Hour)
		publish(2)
		if a.l.time < before {
			t.Errorf("restarts %v: got the log time %d after %d, want no decrease", restarts, a.l.time, before)
		}
		for i, want := range []bool{true, false} {
			pass(70 * time.Second)
			if got := a.l.IsDuplicate(slotKey("", 0, 2)); got != want {
				t.Errorf("restarts %v: got duplicate %v after %d s, want %v", restarts, got, 70*(i+1), want)
			}
		}
	}
}

func TestLogClock_RunsEvenlyWhileClockIsBehind(t *testing.T) {
	t.Cleanup(func() { meshtime.Set(nil) })
	var c logClock
	local := time.Now()
	for _, behind := range []time.Duration{0, time.Hour, time.Hour, 0} {
		local = local.Add(time.Minute)
		meshtime.Set(&meshtime.Anchor{Local: local, Mesh: local.Add(-behind)})
		if got := c.advance(local); got != local.UnixNano() || c.lead != int64(behind) {
			t.Errorf("got the time %d and the lead %d, want %d and %d", got, c.lead, local.UnixNano(), behind)
		}
	}
}
