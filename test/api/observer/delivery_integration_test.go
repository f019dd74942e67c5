//go:build integration

package observer_test

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// A handler call that exceeds the activation timeout (the time limit of one delivery) is retried
// while it is still running. Its late outcome is ignored.
func TestObserver_ActivationTimeoutFailsAttempt(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	const limit = 2000
	m.Set(config.Overrides{ActivationTimeoutMs: new(int64(limit))})
	c := m.Connect()
	release := make(chan struct{})
	begun := make(chan int, 10)
	var running sync.WaitGroup
	running.Add(3)
	observe(t, c, func(_ context.Context, d *client.Delivery) error {
		defer running.Done()
		begun <- d.Attempt
		<-release
		return nil // arrives after the timeout
	}, client.ObserverID("slow"), client.Backoff(time.Millisecond))
	publish(t, c, 1, "x")
	for attempt := 1; attempt <= 3; attempt++ {
		if got := harness.Receive(t, "a call", begun); got != attempt {
			t.Errorf("call %d has attempt %d", attempt, got)
		}
	}
	var letters []protocol.DeadLetter
	harness.Await(t, "the dead letter, while all three calls are running", func() bool { letters = m.DeadLetters(queueOf("slow")); return len(letters) == 1 })
	if l := letters[0]; l.Attempts != 3 || !strings.HasPrefix(l.Error, string(protocol.CodeTimeout)) {
		t.Errorf("%+v", l)
	}
	close(release)
	running.Wait()
	harness.Await(t, "the late outcomes to be counted", func() bool {
		return m.Stats()["router"].Counters[wire.CountSuperseded] >= 3
	})
	q := awaitBalanced(t, m, queueOf("slow"))
	if q.Dead != 1 || q.Counters[wire.CountFailed] != 3 || q.Counters[wire.CountAcknowledged] != 0 {
		t.Errorf("unexpected queue state after the late outcomes: %+v", q)
	}
}
