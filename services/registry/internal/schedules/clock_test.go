package schedules

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
)

// setClock puts the mesh time ahead of the bubble's time by offset.
func setClock(t *testing.T, offset time.Duration) {
	t.Helper()
	t.Cleanup(func() { meshtime.Set(nil) })
	meshtime.Set(&meshtime.Anchor{Local: time.Now(), Mesh: time.Now().Add(offset)})
}

func TestRunner_ContinuesAfterClockWasAhead(t *testing.T) {
	for _, restarts := range []bool{false, true} {
		inBubble(t, func(t *testing.T, f *fixture) {
			_, stop := f.startRunner()
			f.put("* * * * *", "", "")
			advance(57 * time.Second)
			setClock(t, time.Hour)
			advance(6 * time.Second)
			setClock(t, 0)
			if restarts {
				stop()
				f.startRunner()
			}
			if got := time.Until(f.schedule().NextRun); got != 57*time.Second {
				t.Errorf("got the next run in %v, want 57s", got)
			}
			advance(2 * time.Minute)
			f.wantTicks("01:00:00", "01:01:00", "00:02:00", "00:03:00")
		})
	}
}

func TestRunner_RepeatsNoTickAfterClockWasBehind(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		advance(time.Hour)
		f.startRunner()
		f.put("*/20 * * * * *", "", "")
		advance(57 * time.Second)
		setClock(t, -time.Hour)
		advance(6 * time.Second)
		setClock(t, 0)
		advance(20 * time.Second)
		f.wantTicks("01:00:20", "01:00:40", "00:01:00", "01:01:00", "01:01:20")
		if f.router.requests != 5 {
			t.Errorf("got %d publishes, want 5", f.router.requests)
		}
	})
}

func TestRunner_DoesNotRepeatDailyTickAfterClockWentBack(t *testing.T) {
	inBubble(t, func(t *testing.T, f *fixture) {
		f.startRunner()
		f.put("0 2 * * *", "", "")
		advance(150 * time.Minute)
		setClock(t, -time.Hour)
		advance(2 * time.Hour)
		f.wantTicks("02:00:00")
	})
}
