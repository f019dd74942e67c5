package cli

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/wire"
)

func TestProgressText_ShowsRateAndRemainingTime(t *testing.T) {
	for _, c := range []struct {
		task wire.Task
		rate float64
		want string
	}{
		{wire.Task{}, 0, "[................] 0/0"},
		{wire.Task{Done: 1500, Total: 6000, FailedAgain: 3}, 200, "[####............] 1,500/6,000  200.0/s  23s left  3 failed again"},
		{wire.Task{Done: 9, Unconfirmed: 5, Total: 10}, 1, "[################] 10/10  1.0/s  0s left"},
	} {
		if got := progressText(&c.task, c.rate); got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}
