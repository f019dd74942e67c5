package fault_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// The handler must run only once. It outlasts both the keepalive timeout and the time that a
// shard's new owner waits for workers to report their running deliveries.
func TestLongHandler_SurvivesMeshRestart(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*harness.Mesh){
		"killed":     (*harness.Mesh).Kill,
		"terminated": (*harness.Mesh).Terminate,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			restarts, length := 3, 20*time.Second
			if harness.Soak(t) > 0 {
				restarts, length = 25, 2*time.Minute
			}
			m := harness.Start(t, "--drain-timeout", "1s")
			c := m.Connect()
			var runs atomic.Int32
			begun, done := make(chan struct{}, 16), make(chan struct{}, 16)
			work(t, c, "e", "r", func(context.Context, *client.Delivery) error {
				runs.Add(1)
				begun <- struct{}{}
				harness.Wait(t, length)
				done <- struct{}{}
				return nil
			}, client.Concurrency(4))
			publish(t, c, "e", "r", nil)
			harness.Receive(t, "the delivery", begun)
			for range restarts {
				end(m)
				m.Restart()
			}
			harness.ReceiveWithin(t, length+harness.Timeout, "the handler to finish", done)
			q := m.AwaitIdle("e", harness.Timeout)["/queue/e/r"]
			if runs.Load() != 1 || q.Counters[protocol.CountAcknowledged] != 1 || q.Dead != 0 {
				t.Errorf("handler ran %d times, want 1: %+v", runs.Load(), q)
			}
		})
	}
}

// The mesh is paused for longer than the keepalive timeout.
func TestPausedMesh_DoesNotExpireWorkers(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c := m.Connect()
	h := newManualHandler()
	work(t, c, "e", "r", h.run, client.Concurrency(1))
	id := publish(t, c, "e", "r", nil)
	wantDelivery(t, h.next(t), id, 1, 0)
	harness.Wait(t, protocol.KeepaliveTimeout) // new workers are exempt from expiry
	m.Process().Pause()
	harness.Wait(t, protocol.KeepaliveTimeout+5*time.Second)
	m.Process().Resume()
	next := publish(t, c, "e", "r", nil)
	harness.Wait(t, 3*time.Second) // leaves time for an incorrect expiry
	h.wantNone(t)
	h.results <- nil
	wantDelivery(t, h.next(t), next, 1, 0)
	h.results <- nil
	q := m.AwaitIdle("e", harness.Timeout)["/queue/e/r"]
	if q.Counters[protocol.CountWorkerLost] != 0 || q.Counters[protocol.CountAcknowledged] != 2 || q.Dead != 0 {
		t.Errorf("%+v", q)
	}
	h.wantNone(t)
}

// The mesh must exit on time while a handler is blocked. The in-flight message must not be lost,
// dead-lettered or redelivered.
func TestShutdown_MeetsDrainTimeout(t *testing.T) {
	t.Parallel()
	const drain, margin = 8 * time.Second, 30 * time.Second // the margin allows for a slow machine
	m := harness.Start(t, "--drain-timeout", drain.String())
	c := m.Connect()
	h := newManualHandler()
	work(t, c, "e", "r", h.run)
	id := publish(t, c, "e", "r", nil)
	wantDelivery(t, h.next(t), id, 1, 0)
	began := time.Now()
	m.Terminate()
	if code := m.Exit(drain + margin); code != 0 {
		t.Errorf("exit code %d", code)
	}
	t.Logf("ended after %v", time.Since(began))
	m.Restart()
	h.results <- nil
	if q := m.AwaitIdle("e", harness.Timeout)["/queue/e/r"]; q.Dead != 0 || q.Counters[protocol.CountAcknowledged] != 1 {
		t.Errorf("%+v", q)
	}
	h.wantNone(t)
}

// Deliveries from before the kill count toward the limit after the restart.
func TestConcurrencyLimit_SurvivesMeshKill(t *testing.T) {
	t.Parallel()
	const limit, messages = 3, 20
	m := harness.Start(t)
	c := m.Connect()
	var running, peak atomic.Int32
	h := newManualHandler()
	work(t, c, "e", "r", func(ctx context.Context, d *client.Delivery) error {
		for now := running.Add(1); now > peak.Load(); {
			peak.CompareAndSwap(peak.Load(), now)
		}
		defer running.Add(-1)
		return h.run(ctx, d)
	}, client.Concurrency(limit))
	for range messages {
		publish(t, c, "e", "r", nil)
	}
	for range limit {
		h.next(t)
	}
	m.Kill()
	m.Restart()
	for range messages - limit { // each completion admits one delivery
		h.results <- nil
		same := h.next(t)
		if same.Attempt != 1 {
			t.Errorf("attempt %d", same.Attempt)
		}
	}
	for range limit {
		h.results <- nil
	}
	m.AwaitIdle("e", harness.Timeout)
	h.wantNone(t)
	if peak.Load() != limit {
		t.Errorf("got a peak concurrency of %d, want %d", peak.Load(), limit)
	}
}

func TestAttemptCount_SurvivesMeshKill(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c := m.Connect()
	h := newManualHandler()
	work(t, c, "e", "r", h.run, client.MaxRetries(3), client.Backoff(200*time.Millisecond))
	id := publish(t, c, "e", "r", []byte("x"))
	for attempt := 1; attempt <= 3; attempt++ {
		wantDelivery(t, h.next(t), id, attempt, 0)
		m.Kill() // while the handler runs
		h.results <- errOnPurpose
		m.Restart()
	}
	m.AwaitIdle("e", harness.Timeout)
	h.wantNone(t)
	letters := m.DeadLetters("/queue/e/r")
	if len(letters) != 1 || letters[0].Attempts != 3 || letters[0].Reason != protocol.ReasonFailed {
		t.Errorf("dead letters: %+v", letters)
	}
	m.Kill()
	m.Restart()
	if n := len(m.DeadLetters("/queue/e/r")); n != 1 {
		t.Errorf("%d dead letters after a restart", n)
	}
}
