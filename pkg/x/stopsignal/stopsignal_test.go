package stopsignal

import (
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestWatch_OnlyLateInterruptAborts(t *testing.T) {
	for name, c := range map[string]struct {
		first, second os.Signal
		gap           time.Duration
		wantsAbort    bool
	}{
		"forwarded SIGTERM":    {syscall.SIGTERM, syscall.SIGTERM, time.Millisecond, false},
		"late SIGTERM":         {syscall.SIGTERM, syscall.SIGTERM, time.Minute, false},
		"SIGTERM after SIGINT": {os.Interrupt, syscall.SIGTERM, time.Minute, false},
		"forwarded SIGINT":     {os.Interrupt, os.Interrupt, RepeatWindow - time.Millisecond, false},
		"second SIGINT":        {os.Interrupt, os.Interrupt, RepeatWindow, true},
		"SIGINT after SIGTERM": {syscall.SIGTERM, os.Interrupt, RepeatWindow, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			signals, isAborted := make(chan os.Signal), false
			ctx, stop := watch(t.Context(), signals, func() { isAborted = true }, func() {})
			signals <- c.first
			<-ctx.Done()
			synctest.Sleep(c.gap)
			signals <- c.second
			stop()
			if isAborted != c.wantsAbort {
				t.Errorf("%s: got aborted=%t, want %t", name, isAborted, c.wantsAbort)
			}
		})
	}
}

func TestWatch_StopKeepsSignalsUntilWindowEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		signals, unregistered := make(chan os.Signal), make(chan time.Time, 1)
		_, stop := watch(t.Context(), signals, nil, func() { unregistered <- time.Now() })
		start := time.Now()
		signals <- syscall.SIGTERM
		stop()
		if got := (<-unregistered).Sub(start); got != RepeatWindow {
			t.Errorf("got the default handling after %v, want %v", got, RepeatWindow)
		}
	})
}

func TestWatch_StopWithoutSignalUnregistersImmediately(t *testing.T) {
	var isUnregistered atomic.Bool
	ctx, stop := watch(t.Context(), nil, nil, func() { isUnregistered.Store(true) })
	stop()
	if !isUnregistered.Load() || ctx.Err() == nil {
		t.Errorf("got unregistered=%t and the context error %v, want true and an error", isUnregistered.Load(), ctx.Err())
	}
}
