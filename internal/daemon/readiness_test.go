package daemon

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestReadiness_NeedsOneReadyReportAndThenOnlyReplies(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		running, stop := context.WithCancel(t.Context())
		var r readiness
		expect := func(step, want string) {
			t.Helper()
			if got := r.unreadyReason(running); got != want {
				t.Errorf("%s: got %q, want %q", step, got, want)
			}
		}
		r.record(false)
		expect("before the first ready report", ReasonStarting)
		r.record(true)
		<-time.After(maxSilence)
		expect("during a reconnect", "")
		<-time.After(time.Second)
		expect("without replies", "not reachable through NATS")
		r.record(false)
		expect("during an election", "")
		stop()
		expect("after SIGTERM", ReasonStopping)
	})
}
