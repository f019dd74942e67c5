package fault_test

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/admin"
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
	if hist.State != protocol.StateDead || hist.Reason != protocol.ReasonFailed || hist.Traceparent != parent {
		t.Errorf("unexpected dead letter %+v", hist)
	}
	m.Kill()
	m.Restart()
	if out := m.Run("dlq", "redrive", id); out.Code != 0 {
		t.Fatalf("redrive: %+v", out)
	}
	harness.Await(t, "the message to be acknowledged", func() bool { return m.Queue("e", "r").Counters[protocol.CountAcknowledged] == 1 })
	hist = onlyQueueHistory(t, m, id)
	if hist.Publisher != "the-worker" || hist.Worker != "the-worker" || hist.WorkerID == "" {
		t.Errorf("unexpected publisher %q or acknowledging worker %q (%q)", hist.Publisher, hist.Worker, hist.WorkerID)
	}
	if hist.FinalState != protocol.CountAcknowledged || hist.EndedAt.IsZero() || hist.OmittedEvents != 0 || len(hist.Events) != 4 {
		t.Fatalf("unexpected final history %+v", hist)
	}
	last := hist.PublishedAt
	for i, e := range hist.Events[:2] {
		if e.Kind != protocol.EventAttempt || e.Attempt != uint32(i+1) || e.Outcome != protocol.Failed || e.Worker != "the-worker" || e.WorkerID == "" ||
			e.Subscription == "" || e.Error != errOnPurpose.Error() || e.At.Before(last) {
			t.Errorf("unexpected event for attempt %d: %+v", i+1, e)
		}
		last = e.At
	}
	if wait := hist.Events[0].Due.Sub(hist.Events[0].At); wait != 50*time.Millisecond {
		t.Errorf("got a delay of %v, want 50ms", wait)
	}
	if e := hist.Events[2]; e.Kind != protocol.EventDeadLettered || e.Reason != protocol.ReasonFailed || e.At.Before(last) {
		t.Errorf("got event %+v, want dead_lettered with reason failed", e)
	}
	if e := hist.Events[3]; e.Kind != protocol.EventRedriven || e.Actor == "" || e.Generation != 1 || e.At.Before(last) || hist.EndedAt.Before(e.At) {
		t.Errorf("unexpected redrive event %+v", e)
	}
	var overHTTP admin.MessageHistory
	if status := getJSON(t, m.HTTP+"/api/v1/messages/"+id, &overHTTP); status != http.StatusOK || len(overHTTP.Queues) != 1 || len(overHTTP.Queues[0].Events) != 4 {
		t.Errorf("over HTTP: %d %+v", status, overHTTP)
	}
	for _, words := range []string{"published", "attempt 1: failed", "the-worker", "next attempt due at", "redriven by", "published by the-worker", "acknowledged at the-worker"} {
		if out := m.Run("history", id); !strings.Contains(out.Stdout, words) {
			t.Errorf("text output does not contain %q: %s", words, out.Stdout)
		}
	}
}

// A topic message has one history per subscriber queue, including queues that filtered it out or
// discarded it. Requests for unknown and malformed ids fail.
func TestHistory_CoversTopicsAndUnknownIDs(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c := m.Connect(client.Name("both"))
	for id, wanted := range map[string]string{"picky": `{"input.n": {"$gte": 7}}`, "satisfied": `{"input.n": {"$lt": 7}}`} {
		if _, err := c.Observe(t.Context(), "orders", func(context.Context, *client.Delivery) error { return nil }, client.ObserverID(id), client.Filter(wanted)); err != nil {
			t.Fatal(err)
		}
	}
	for name, err := range map[string]error{"good": nil, "bad": client.Reject(errOnPurpose)} {
		if _, err := c.Observe(t.Context(), "orders", func(context.Context, *client.Delivery) error { return err }, client.ObserverID(name)); err != nil {
			t.Fatal(err)
		}
	}
	receipt, err := c.Publish(t.Context(), client.Topic("orders"), []byte(`{"n": 6}`))
	if err != nil {
		t.Fatal(err)
	}
	harness.Await(t, "one dead letter and two acknowledgments", func() bool {
		return m.QueueNamed("orders::observer:bad").Dead == 1 && m.QueueNamed("orders::observer:good").Counters[protocol.CountAcknowledged] == 1 &&
			m.QueueNamed("orders::observer:satisfied").Counters[protocol.CountAcknowledged] == 1
	})
	if left := history(t, m, receipt.MessageID).Filtered; len(left) != 1 || left[0].Queue != "orders::observer:picky" || left[0].Worker != "both" || !strings.Contains(string(left[0].Filters), "$gte") {
		t.Errorf("unexpected filtered subscriptions %+v", left)
	}
	if out := m.Run("history", receipt.MessageID); !strings.Contains(out.Stdout, "excluded by the filter of both") {
		t.Errorf("text output does not name the filtering worker: %s", out.Stdout)
	}
	states := func() (all []string) {
		for _, l := range history(t, m, receipt.MessageID).Queues {
			all = append(all, l.Queue+" "+l.State+" "+l.FinalState)
		}
		return all
	}
	if got := strings.Join(states(), ", "); got != "orders::observer:bad dead , orders::observer:good ended acknowledged, orders::observer:satisfied ended acknowledged" {
		t.Errorf("unexpected states: %s", got)
	}
	if out := m.Run("dlq", "discard", receipt.MessageID); out.Code != 0 {
		t.Fatalf("discard: %+v", out)
	}
	if got := strings.Join(states(), ", "); got != "orders::observer:bad ended discarded, orders::observer:good ended acknowledged, orders::observer:satisfied ended acknowledged" {
		t.Errorf("unexpected states after the discard: %s", got)
	}
	if out := m.Run("history", "0198c5f2-7f5e-7c3a-9b1d-3f2a6c4e8d10"); out.Code != 6 || !strings.Contains(out.Stderr, "the logs only go back to") {
		t.Errorf("unknown id: got %+v, want exit code 6", out)
	}
	if out := m.Run("history", "nonsense"); out.Code != 2 {
		t.Errorf("malformed id: got %+v, want exit code 2", out)
	}
}

func history(t *testing.T, m *harness.Mesh, id string) (s admin.MessageHistory) {
	t.Helper()
	out := m.Run("history", id, "--json")
	if err := json.Unmarshal([]byte(out.Stdout), &s); err != nil || out.Code != 0 {
		t.Fatalf("waybill history: %+v", out)
	}
	return s
}

func onlyQueueHistory(t *testing.T, m *harness.Mesh, id string) admin.QueueHistory {
	t.Helper()
	s := history(t, m, id)
	if len(s.Queues) != 1 || s.Queues[0].Queue != "/queue/e/r" || len(s.Unchecked) > 0 {
		t.Fatalf("got history %+v, want exactly one queue", s)
	}
	return s.Queues[0]
}

func getJSON(t *testing.T, url string, into any) (status int) {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	result, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer result.Body.Close()
	defer http.DefaultClient.CloseIdleConnections()
	body, err := io.ReadAll(result.Body)
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(body, into); err != nil {
		t.Fatalf("%s: %v: %s", url, err, body)
	}
	return result.StatusCode
}
