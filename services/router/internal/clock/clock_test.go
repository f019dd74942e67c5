package clock

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestClock_MeasuresNanosecondsSinceCreation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		created, c := time.Now(), New()
		if got := c.Now(); got != 0 {
			t.Errorf("Now at creation: got %d, want 0", got)
		}
		<-time.After(time.Minute)
		if got, want := c.Now(), int64(time.Minute); got != want {
			t.Errorf("Now after a minute: got %d, want %d", got, want)
		}
		for _, offset := range []time.Duration{-time.Second, 0, time.Nanosecond, time.Hour} {
			if got := c.At(created.Add(offset)); got != int64(offset) {
				t.Errorf("At(creation + %v): got %d, want %d", offset, got, int64(offset))
			}
		}
	})
}
