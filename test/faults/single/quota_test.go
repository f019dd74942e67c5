package single_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

func startWith(t *testing.T, configuration string) *harness.Mesh {
	t.Helper()
	file := filepath.Join(t.TempDir(), "waybill.yaml")
	if err := os.WriteFile(file, []byte(configuration), 0o600); err != nil {
		t.Fatal(err)
	}
	return harness.Start(t, "--config", file)
}

func overQuota(t *testing.T, c *client.Client, route string) bool {
	t.Helper()
	_, err := c.Publish(t.Context(), client.Queue("e", route), []byte("too much"))
	if code := protocol.CodeOf(err); err != nil && code != protocol.CodeQuotaExceeded {
		t.Fatal(err)
	}
	return err != nil
}

// A full queue rejects publishes but still accepts retried and redriven messages.
func TestQueueQuota_RejectsOnlyNewPublishes(t *testing.T) {
	t.Parallel()
	m := startWith(t, "limits: {queue_messages: 3}")
	c := m.Connect()
	h := newManualHandler()
	w := work(t, c, "e", "r", h.run, client.Concurrency(1), client.Backoff(time.Hour))
	retried := publish(t, c, "e", "r", []byte("fails once"))
	h.next(t)
	h.results <- errOnPurpose
	dead := publish(t, c, "e", "r", []byte("is rejected"))
	h.next(t)
	h.results <- client.Reject(errOnPurpose)
	harness.Await(t, "one delayed message and one dead letter", func() bool {
		q := m.Queue("e", "r")
		return q.Delayed == 1 && q.Dead == 1
	})
	if err := w.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	for range 2 { // the delayed message counts, and the dead letter does not
		publish(t, c, "e", "r", nil)
	}
	if !overQuota(t, c, "r") {
		t.Error("queue with a limit of 3 accepted a fourth message")
	}
	if result := m.Run("pub", "queue", "e", "r", "x"); result.Code != 3 || !strings.Contains(result.Stderr, string(protocol.CodeQuotaExceeded)) {
		t.Errorf("pub: got %+v, want QUOTA_EXCEEDED", result)
	}
	if full := m.Metric("waybill_queue_messages_ratio"); full != 1 {
		t.Errorf("got a queue usage ratio of %v, want 1", full)
	}
	publish(t, c, "e", "other", nil)

	if result := m.Run("message", "delayed", "release", retried); result.Code != 0 {
		t.Errorf("releasing the delayed message: %+v", result)
	}
	harness.Await(t, "the failed message to be ready again", func() bool { return m.Queue("e", "r").Ready == 3 })
	if n, err := m.Redrive(wire.DLQOpRequest{MessageID: dead}); n != 1 || err != nil {
		t.Errorf("redriven: %d, %v", n, err)
	}
	harness.Await(t, "the redriven message to be ready again", func() bool { return m.Queue("e", "r").Ready == 4 })
	work(t, c, "e", "r", h.run)
	received := make(map[string]*observedDelivery)
	for range 4 {
		d := h.next(t)
		received[d.ID] = d
		h.results <- nil
	}
	wantDelivery(t, received[retried], retried, 2, 0)
	wantDelivery(t, received[dead], dead, 1, 1)
	harness.Await(t, "all messages to be handled", func() bool { return m.Queue("e", "r").Counters[wire.CountAcknowledged] == 4 })
	publish(t, c, "e", "r", nil)
}

func TestQueueQuota_CountsDelayedMessages(t *testing.T) {
	t.Parallel()
	m := startWith(t, "limits: {queue_messages: 100}")
	c := m.Connect()
	var accepted []string
	for range 1000 {
		receipt, err := c.Publish(t.Context(), client.Queue("e", "r"), nil, client.Delay(time.Hour))
		if err == nil {
			accepted = append(accepted, receipt.MessageID)
		} else if protocol.CodeOf(err) != protocol.CodeQuotaExceeded {
			t.Fatal(err)
		}
	}
	if len(accepted) != 100 {
		t.Fatalf("got %d accepted messages, want 100", len(accepted))
	}
	m.Terminate()
	m.Exit(time.Minute)
	m.Restart()
	if c = m.Connect(); !overQuota(t, c, "r") {
		t.Fatal("got a receipt after a restart, want QUOTA_EXCEEDED")
	}
	if result := m.Run("message", "cancel", accepted[0]); result.Code != 0 {
		t.Fatalf("cancelling a delayed message: %+v", result)
	}
	harness.Await(t, "the cancelled message to free its place", func() bool { return !overQuota(t, c, "r") })
	if !overQuota(t, c, "r") {
		t.Error("got two receipts after one cancellation, want one")
	}
}

func TestStorageLimit_CountsDelayedAndDeadMessages(t *testing.T) {
	t.Parallel()
	m := startWith(t, "limits: {storage_bytes: 3145728}") // one queue may fill three quarters of a quota of 1 MiB
	c := m.Connect()
	h := newManualHandler()
	for range 4 { // before any fails, because two services count a message while it moves between them
		publish(t, c, "e", "r", make([]byte, 200_000))
	}
	if _, err := c.Publish(t.Context(), client.Queue("e", "r"), nil); protocol.CodeOf(err) != protocol.CodeQuotaExceeded || !strings.Contains(err.Error(), "raise limits.storage_bytes") {
		t.Fatalf("got %v, want QUOTA_EXCEEDED that names limits.storage_bytes", err)
	}
	if got := m.Metric("waybill_storage_quota_ratio"); got < 1 {
		t.Errorf("got a storage quota ratio of %v, want at least 1", got)
	}
	work(t, c, "e", "r", h.run, client.Backoff(time.Hour))
	for _, end := range []error{errOnPurpose, errOnPurpose, client.Reject(errOnPurpose), client.Reject(errOnPurpose)} {
		h.next(t)
		h.results <- end
	}
	harness.Await(t, "two delayed messages and two dead letters", func() bool {
		q := m.Queue("e", "r")
		return q.Delayed == 2 && q.Dead == 2
	})
	harness.Await(t, "the queue to be full", func() bool {
		full := overQuota(t, c, "r")
		if !full { // the router's view may lag, because services exchange their usage once per second
			h.next(t)
			h.results <- nil
		}
		return full
	})
	if n, err := m.Redrive(wire.DLQOpRequest{Queue: "/queue/e/r"}); n != 2 || err != nil {
		t.Errorf("redriven: %d, %v", n, err)
	}
	for range 2 {
		h.next(t)
		h.results <- nil
	}
	harness.Await(t, "the quota to be free", func() bool { return !overQuota(t, c, "r") })
}

func TestRouteLimit_RefusesSubscriptionAndDeadLettersEmitter(t *testing.T) {
	t.Parallel()
	m := startWith(t, "limits: {execution_routes: 2}")
	c := m.Connect()
	emit := func(_ context.Context, d *client.Delivery) error {
		return errors.Join(d.Emit("a", nil), d.Emit("b", nil))
	}
	work(t, c, "e", "r", emit)
	publish(t, c, "e", "r", nil)
	harness.Await(t, "the dead letter", func() bool { return m.Queue("e", "r").Dead == 1 })
	status, err := c.ExecutionStatus(t.Context(), "e")
	if err != nil || status.Published != 1 || len(status.Failures) != 1 {
		t.Errorf("got %+v and %v, want one failed message and no follow-up", status, err)
	}
	if got := m.DeadLetters("/queue/e/r")[0].Error; !strings.Contains(got, "limits.execution_routes") {
		t.Errorf("got the error %q, want one that names limits.execution_routes", got)
	}
	publish(t, c, "e", "second", nil)
	if _, err := c.Work(t.Context(), "e", "third", emit); protocol.CodeOf(err) != protocol.CodeLimitExceeded {
		t.Errorf("subscription: got %v, want LIMIT_EXCEEDED", err)
	}
	work(t, c, "e", "second", emit)
}
