package pause_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/waybill-mq/waybill/internal/ops/pause"
)

func TestDefer_StartsTaskOnlyWhenPauseEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s pause.State
		s.Set(true)
		started := make(chan string, 2)
		stopped, stop := context.WithCancel(t.Context())
		go s.Defer(func(context.Context) { started <- "stopped" })(stopped)
		go s.Defer(func(context.Context) { started <- "running" })(t.Context())
		s.Set(true) // as at every read of the mesh record
		stop()
		synctest.Wait()
		if len(started) > 0 {
			t.Fatalf("the task %q started during the pause, want none", <-started)
		}
		s.Set(false)
		if got := <-started; got != "running" {
			t.Errorf("the task %q started, want running", got)
		}
	})
}

func TestGuard_RefusesOnlyDuringPause(t *testing.T) {
	var s pause.State
	h := pause.Guard(&s, func(_ context.Context, n int) (int, error) { return n, nil })
	for _, want := range []error{nil, pause.ErrPaused, nil} {
		s.Set(want != nil)
		if got, err := h(t.Context(), 1); !errors.Is(err, want) || (got == 1) != (want == nil) {
			t.Errorf("got %d and %v, want the error %v", got, err, want)
		}
	}
}
