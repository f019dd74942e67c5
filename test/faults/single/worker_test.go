//go:build integration

package single_test

import (
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestKilledWorker_ConsumesNoAttempt(t *testing.T) {
	t.Parallel()
	const soon = 30 * time.Second // allows for a slow machine
	m := harness.Start(t)
	c := m.Connect()
	spec := harness.WorkerSpec{URL: m.URL, Execution: "e", Route: "r", Backoff: 50 * time.Millisecond}

	first := harness.StartWorker(t, spec)
	id := publish(t, c, "e", "r", []byte(harness.FailHold))
	if e := first.Delivery(); e.ID != id || e.Attempt != 1 {
		t.Fatalf("unexpected: %+v", e)
	}
	if e := first.Delivery(); e.Attempt != 2 { // the payload makes the first attempt fail
		t.Fatalf("unexpected: %+v", e)
	}
	first.Kill()
	killed := time.Now()
	h := newManualHandler()
	work(t, c, "e", "r", h.run)
	d := h.next(t)
	wantDelivery(t, d, id, 2, 0)
	if took := d.at.Sub(killed); took > soon {
		t.Errorf("redelivery took %v", took)
	}
	h.results <- nil
	counters := m.AwaitIdle("e", harness.Timeout)["/queue/e/r"].Counters
	if counters[wire.CountWorkerLost] != 1 || counters[wire.CountFailed] != 1 || counters[wire.CountAcknowledged] != 1 {
		t.Errorf("unexpected counters %v", counters)
	}
}

// A message that is unfinished at the drain timeout goes to another worker without consuming an
// attempt.
func TestTerminatedWorker_RequeuesUnfinishedMessage(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c := m.Connect()
	spec := harness.WorkerSpec{URL: m.URL, Execution: "e", Route: "r", Window: 100 * time.Millisecond}
	first, id := harness.StartWorker(t, spec), publish(t, c, "e", "r", []byte(harness.Hold))
	first.Delivery()
	h := newManualHandler()
	work(t, c, "e", "r", h.run)
	first.Terminate()
	if code := first.Exit(harness.Timeout); code != 0 {
		t.Errorf("exit code %d", code)
	}
	wantDelivery(t, h.next(t), id, 1, 0)
	h.results <- nil
	counters := m.AwaitIdle("e", harness.Timeout)["/queue/e/r"].Counters
	if counters[wire.CountWorkerLost]+counters[wire.CountFailed] != 0 || counters[wire.CountAcknowledged] != 1 {
		t.Errorf("unexpected counters %v", counters)
	}
}

// Running handlers finish within the drain timeout, and messages that have not started go to
// another worker at attempt 1.
func TestTerminatedWorker_FinishesInFlightMessages(t *testing.T) {
	t.Parallel()
	const concurrency, messages = 5, 40
	m := harness.Start(t)
	c := m.Connect()
	first := harness.StartWorker(t, harness.WorkerSpec{
		URL: m.URL, Execution: "e", Route: "r", Concurrency: concurrency, Window: harness.Timeout,
	})
	for range messages {
		publish(t, c, "e", "r", []byte(harness.Slow))
	}
	begun := make(map[string]bool)
	for range concurrency {
		begun[first.Delivery().ID] = true
	}
	first.Terminate()
	h := newManualHandler()
	for range messages {
		h.results <- nil
	}
	work(t, c, "e", "r", h.run)
	if code := first.Exit(harness.Timeout); code != 0 {
		t.Errorf("exit code %d", code)
	}
	m.AwaitIdle("e", harness.Timeout)
	for e := range first.Events {
		if e.Outcome == protocol.Failed {
			t.Errorf("a handler had no time to finish: %+v", e)
		}
		begun[e.ID] = true
	}
	close(h.deliveries)
	others := 0
	for d := range h.deliveries {
		others++
		if begun[d.ID] || d.Attempt != 1 {
			t.Errorf("%s came again, attempt %d", d.ID, d.Attempt)
		}
	}
	if len(begun)+others != messages {
		t.Errorf("%d and %d of %d handled", len(begun), others, messages)
	}
	if letters := m.DeadLetters(""); len(letters) != 0 {
		t.Errorf("dead letters: %+v", letters)
	}
}
