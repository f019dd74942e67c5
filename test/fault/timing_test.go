package fault_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestBackoff_DoublesUntilDeadLettered(t *testing.T) {
	t.Parallel()
	const backoff, maxAttempts = 100 * time.Millisecond, 4
	m := harness.Start(t)
	c := m.Connect()
	h := newManualHandler()
	work(t, c, "e", "r", h.run, client.MaxRetries(maxAttempts), client.Backoff(backoff))
	id := publish(t, c, "e", "r", nil)
	var failed time.Time
	for attempt := 1; attempt <= maxAttempts; attempt++ {
		d := h.next(t)
		wantDelivery(t, d, id, attempt, 0)
		if attempt > 1 {
			want := backoff << (attempt - 2)
			t.Logf("pause before attempt %d: %v", attempt, d.at.Sub(failed))
			if d.at.Sub(failed) < want {
				t.Errorf("attempt %d is early: after %v of %v", attempt, d.at.Sub(failed), want)
			}
		}
		failed = time.Now()
		h.results <- errOnPurpose
	}
	q := m.AwaitIdle("e", harness.Timeout)["/queue/e/r"]
	h.wantNone(t)
	if letters := m.DeadLetters("/queue/e/r"); q.Dead != 1 || len(letters) != 1 || letters[0].Attempts != maxAttempts {
		t.Errorf("queue %+v, dead letters %+v", q, letters)
	}
}

// The test checks 1,000 retries that become due over two seconds and logs their lateness.
func TestRetries_AreNeverEarly(t *testing.T) {
	const messages, over, backoff = 1000, 2 * time.Second, 500 * time.Millisecond
	m := harness.Start(t)
	c := m.Connect()
	var mu sync.Mutex
	failed := make(map[string]time.Time)
	lateness := make(chan time.Duration, messages)
	work(t, c, "e", "r", func(_ context.Context, d *client.Delivery) error {
		now := time.Now()
		mu.Lock()
		defer mu.Unlock()
		if d.Attempt > 1 {
			lateness <- now.Sub(failed[d.ID].Add(backoff))
			return nil
		}
		failed[d.ID] = time.Now()
		return errOnPurpose
	}, client.Concurrency(100), client.Backoff(backoff))
	pace := time.NewTicker(over / messages)
	defer pace.Stop()
	for range messages {
		<-pace.C
		publish(t, c, "e", "r", nil)
	}
	all := make([]time.Duration, 0, messages)
	for range messages {
		all = append(all, harness.Receive(t, "a retry", lateness))
	}
	slices.Sort(all)
	t.Logf("late by p50 %v, p99 %v, at most %v", all[messages/2], all[messages*99/100], all[messages-1])
	if all[0] < 0 {
		t.Errorf("a retry was %v early", -all[0])
	}
}
