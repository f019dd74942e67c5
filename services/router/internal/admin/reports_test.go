package admin

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestRepeat_ResumesSoonAfterSlowRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		rounds, ended := []time.Duration{0, time.Second, time.Minute, 0}, time.Now()
		var pauses []time.Duration
		repeat(ctx, backgroundInterval, depthRefreshPauseFactor, func() {
			pauses = append(pauses, time.Since(ended))
			<-time.After(rounds[0])
			if rounds, ended = rounds[1:], time.Now(); len(rounds) == 0 {
				cancel()
			}
		})
		if want := []time.Duration{5 * time.Second, 5 * time.Second, 10 * time.Second, 30 * time.Second}; !slices.Equal(pauses, want) {
			t.Errorf("got the pauses %v, want %v", pauses, want)
		}
	})
}
