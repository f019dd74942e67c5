package single_test

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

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
		return m.QueueNamed("orders::observer:bad").Dead == 1 && m.QueueNamed("orders::observer:good").Counters[wire.CountAcknowledged] == 1 &&
			m.QueueNamed("orders::observer:satisfied").Counters[wire.CountAcknowledged] == 1
	})
	if left := history(t, m, receipt.MessageID).Filtered; len(left) != 1 || left[0].Queue != "orders::observer:picky" || left[0].Worker != "both" || !strings.Contains(string(left[0].Filters), "$gte") {
		t.Errorf("unexpected filtered subscriptions %+v", left)
	}
	if out := m.Run("message", "history", receipt.MessageID); !strings.Contains(out.Stdout, "excluded by the filter of both") {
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
	if out := m.Run("message", "history", "0198c5f2-7f5e-7c3a-9b1d-3f2a6c4e8d10"); out.Code != 6 || !strings.Contains(out.Stderr, "the logs only go back to") {
		t.Errorf("unknown id: got %+v, want exit code 6", out)
	}
	if out := m.Run("message", "history", "nonsense"); out.Code != 2 {
		t.Errorf("malformed id: got %+v, want exit code 2", out)
	}
}

func history(t *testing.T, m *harness.Mesh, id string) (s admin.MessageHistory) {
	t.Helper()
	out := m.Run("message", "history", id, "--json")
	if err := json.Unmarshal([]byte(out.Stdout), &s); err != nil || out.Code != 0 {
		t.Fatalf("waybill message history: %+v", out)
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
