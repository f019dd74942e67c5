//go:build integration

package single_test

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// The history survives a mesh kill and the message's acknowledgment. It lists each failed attempt
// with its worker, error and delay, the dead-lettering, the redrive with its actor, and the final
// state.
func TestHistory_ListsEventsInOrder(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c := m.Connect(client.Name("the-worker"))
	work(t, c, "e", "r", func(_ context.Context, d *client.Delivery) error {
		if d.Generation == 0 {
			return errOnPurpose
		}
		return nil
	}, client.MaxRetries(2), client.Backoff(50*time.Millisecond))
	const parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00"
	id := publish(t, c, "e", "r", []byte("x"), client.Header("traceparent", parent))
	harness.Await(t, "the message to be dead-lettered", func() bool { return m.Queue("e", "r").Dead == 1 })
	m.AwaitIdle("e", harness.Timeout)
	hist := onlyQueueHistory(t, m, id)
	if hist.State != wire.StateDead || hist.Reason != protocol.ReasonFailed || hist.Traceparent != parent {
		t.Errorf("unexpected dead letter %+v", hist)
	}
	m.Kill()
	m.Restart()
	if out := m.Run("dlq", "redrive", id); out.Code != 0 {
		t.Fatalf("redrive: %+v", out)
	}
	harness.Await(t, "the message to be acknowledged", func() bool { return m.Queue("e", "r").Counters[wire.CountAcknowledged] == 1 })
	hist = onlyQueueHistory(t, m, id)
	if hist.Publisher != "the-worker" || hist.Worker != "the-worker" || hist.WorkerID == "" {
		t.Errorf("unexpected publisher %q or acknowledging worker %q (%q)", hist.Publisher, hist.Worker, hist.WorkerID)
	}
	if hist.FinalState != wire.CountAcknowledged || hist.EndedAt.IsZero() || hist.OmittedEvents != 0 || len(hist.Events) != 4 {
		t.Fatalf("unexpected final history %+v", hist)
	}
	last := hist.PublishedAt
	for i, e := range hist.Events[:2] {
		if e.Kind != wire.EventAttempt || e.Attempt != uint32(i+1) || e.Outcome != protocol.Failed || e.Worker != "the-worker" || e.WorkerID == "" ||
			e.Subscription == "" || e.Error != errOnPurpose.Error() || e.At.Before(last) {
			t.Errorf("unexpected event for attempt %d: %+v", i+1, e)
		}
		last = e.At
	}
	if wait := hist.Events[0].Due.Sub(hist.Events[0].At); wait != 50*time.Millisecond {
		t.Errorf("got a delay of %v, want 50ms", wait)
	}
	if e := hist.Events[2]; e.Kind != wire.EventDeadLettered || e.Reason != protocol.ReasonFailed || e.At.Before(last) {
		t.Errorf("got event %+v, want dead_lettered with reason failed", e)
	}
	if e := hist.Events[3]; e.Kind != wire.EventRedriven || e.Actor == "" || e.Generation != 1 || e.At.Before(last) || hist.EndedAt.Before(e.At) {
		t.Errorf("unexpected redrive event %+v", e)
	}
	var overHTTP admin.MessageHistory
	if status := getJSON(t, m.HTTP+"/api/v1/messages/"+id, &overHTTP); status != http.StatusOK || len(overHTTP.Queues) != 1 || len(overHTTP.Queues[0].Events) != 4 {
		t.Errorf("over HTTP: %d %+v", status, overHTTP)
	}
	for _, words := range []string{"published", "attempt 1: failed", "the-worker", "next attempt due at", "redriven by", "published by the-worker", "acknowledged at the-worker"} {
		if out := m.Run("message", "history", id); !strings.Contains(out.Stdout, words) {
			t.Errorf("text output does not contain %q: %s", words, out.Stdout)
		}
	}
}
