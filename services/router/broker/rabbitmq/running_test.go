//go:build !no_rabbitmq

package rabbitmq

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestRunningQueues_ForgetsAfterFailureOrPeriod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r runningQueues
		r.set("idle", true)
		r.set("stopped", true)
		r.set("stopped", false)
		if !r.has("idle") || r.has("stopped") || r.has("unknown") {
			t.Errorf("got %v, want only the idle queue", r.names)
		}
		<-time.After(runningPeriod)
		if r.has("idle") || len(r.names) != 0 {
			t.Errorf("got %v after the period, want no queue", r.names)
		}
	})
}
