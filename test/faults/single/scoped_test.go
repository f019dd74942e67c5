package single_test

import (
	"context"
	"regexp"
	"slices"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestScopedClient_IsolatesQueuesAndSharesTopics(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	c := m.Connect()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	received := make(chan string, 16)
	start := func(execution string, topicOpts ...client.WorkOption) *client.Scoped {
		q, err := scope.Scoped(c, execution)
		must(q, err)
		record := func(_ context.Context, d *client.Delivery) error {
			received <- execution + " " + d.Route + d.Topic + " " + string(d.Data) + d.Header("x-suffix")
			return nil
		}
		must(q.Subscribe(t.Context(), "/queue/tasks", "scraper", record))
		must(q.Subscribe(t.Context(), "/topic/reload", "config", record, topicOpts...))
		return q
	}
	e1, e2 := start("E1"), start("E2", client.ObserverID("durable"))
	must(e1.Publish(t.Context(), "tasks", []byte("one"), client.Header("x-suffix", "!")))
	must(e2.Publish(t.Context(), "/queue/tasks", []byte("two")))
	must(e1.Publish(t.Context(), "/topic/reload", []byte("all")))
	must(c.Publish(t.Context(), client.Queue("E2", "tasks"), []byte("unscoped")))
	if _, err := e1.Publish(t.Context(), "/queue/E2/tasks", nil); protocol.CodeOf(err) != protocol.CodeInvalidName {
		t.Errorf("publish to another execution: got %v, want INVALID_NAME", err)
	}

	want := []string{"E1 reload all", "E1 tasks one!", "E2 reload all", "E2 tasks two", "E2 tasks unscoped"}
	got := make([]string, len(want))
	for i := range got {
		got[i] = harness.Receive(t, "a delivery", received)
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("deliveries = %q, want %q", got, want)
	}
	want = []string{"config:E1", "config:E2", "scraper:E1", "scraper:E2"}
	got = regexp.MustCompile(`(scraper|config):\S+`).FindAllString(m.Run("worker", "subscriptions").Stdout, -1)
	slices.Sort(got)
	if !slices.Equal(got, want) {
		t.Errorf("subscriptions = %q, want %q", got, want)
	}
}
