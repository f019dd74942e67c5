// Package diagnosis_test tests the end-to-end diagnostic against running meshes.
package diagnosis_test

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

const path = "/api/v1/system/mq-diagnostic"

// httpClient disables keep-alives, which the goroutine leak check would report.
var httpClient = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}

// diagnose calls the gateway's diagnostic endpoint.
func diagnose(t *testing.T, m *harness.Mesh, query, accept string) (status int, body string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), harness.Timeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, m.HTTP+path+query, http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	request.Header.Set("Accept", accept)
	resp, err := httpClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode, string(text)
}

// awaitHealthy repeats the diagnostic until it succeeds, which may take several runs on a loaded
// machine, and returns the response body.
func awaitHealthy(t *testing.T, m *harness.Mesh, query, accept string) (body string) {
	t.Helper()
	harness.Await(t, "the diagnostic to succeed", func() (ok bool) {
		status, text := diagnose(t, m, query, accept)
		if ok = status == http.StatusOK; !ok {
			t.Logf("%d\n%s", status, text)
		}
		body = text
		return ok
	})
	return body
}

// subscribeAll starts workers on three routes, one of which exists in two executions. It also
// starts an observer (durable subscriber) and a listener (non-durable subscriber) on a topic. It
// returns a counter of handler calls.
func subscribeAll(t *testing.T, c *client.Client) (called *atomic.Int64) {
	t.Helper()
	called = &atomic.Int64{}
	handle := func(context.Context, *client.Delivery) error { called.Add(1); return nil }
	for _, at := range [][2]string{{"run-1", "parse"}, {"run-2", "parse"}, {"run-1", "index.words"}, {"run-1", "mail"}} {
		if _, err := c.Work(t.Context(), at[0], at[1], handle); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := c.Observe(t.Context(), "orders.created", handle, client.ObserverID("billing")); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Listen(t.Context(), "orders.created", handle); err != nil {
		t.Fatal(err)
	}
	return called
}

type report struct {
	OK    bool   `json:"ok"`
	Lines []line `json:"lines"`
}

type line struct {
	Route   string   `json:"route"`
	Topic   string   `json:"topic"`
	Queues  int      `json:"queues"`
	Shards  []string `json:"shards"`
	OK      bool     `json:"ok"`
	Publish float64  `json:"publish_ms"`
	Consume float64  `json:"consume_ms"`
	Error   *struct {
		Code string `json:"code"`
	} `json:"error"`
}

func parse(t *testing.T, text string) (r report) {
	t.Helper()
	if err := json.Unmarshal([]byte(text), &r); err != nil {
		t.Fatalf("%v:\n%s", err, text)
	}
	return r
}

// checkNoResidue checks that the diagnostic left no queues, workers or counter changes.
func checkNoResidue(t *testing.T, m *harness.Mesh, before map[string]uint64) {
	t.Helper()
	for _, listing := range [][]string{{"execution", "ls"}, {"worker", "subscriptions"}, {"dlq", "ls"}, {"message", "delayed", "ls"}} {
		if got := m.Run(listing...); got.Code != 0 || strings.Contains(got.Stdout, "waybill-diagnosis") {
			t.Errorf("%v, with code %d:\n%s", listing, got.Code, got.Stdout)
		}
	}
	stats := m.Stats()
	if n := stats["registry"].Gauges["workers"]; n != 1 {
		t.Errorf("got %v workers, want 1", n)
	}
	for _, name := range []string{"published", "deduplicated", "refused", "delivered", "acknowledged", "failed", "rejected", "incomplete", "worker_lost", "retried", "dead_lettered"} {
		if n := stats["router"].Counters[name]; n != before[name] {
			t.Errorf("%s is %d after the diagnosis, and was %d", name, n, before[name])
		}
	}
	// A listener's queue is kept for a few seconds in case the listener reconnects.
	harness.Await(t, "no queue is left", func() bool {
		return !strings.Contains(m.Run("queue", "ls").Stdout, "waybill-diagnosis")
	})
	harness.Await(t, "the diagnostic route to leave the reconciliation", func() bool {
		return !strings.Contains(m.Run("mesh", "reconcile", "--json").Stdout, "diagnosis")
	})
	if counters := m.Stats()["router"].Counters; counters["published"] != 1 {
		t.Errorf("published is %d when the queues are gone, and was 1", counters["published"])
	}
}

// The Accept header, the format parameter and the CLI must all produce the same JSON.
func TestDiagnosis_JSONOutput(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	subscribeAll(t, m.Connect())
	byAccept := awaitHealthy(t, m, "", "application/json")
	byFormat := awaitHealthy(t, m, "?format=json", "")
	var command harness.CommandResult
	harness.Await(t, "the command to succeed", func() bool {
		command = m.Run("mesh", "diagnose", "--json")
		return command.Code == 0
	})
	for how, text := range map[string]string{"Accept": byAccept, "format": byFormat, "command": command.Stdout} {
		r := parse(t, text)
		var names []string
		for _, l := range r.Lines {
			names = append(names, l.Route+l.Topic)
			if !l.OK || l.Error != nil || len(l.Shards) == 0 || l.Publish <= 0 || l.Consume <= 0 {
				t.Errorf("%s: unexpected line for a healthy mesh: %+v", how, l)
			}
		}
		if got := strings.Join(names, " "); !r.OK || got != "index.words mail parse orders.created" {
			t.Errorf("%s: ok %v, lines of %s", how, r.OK, got)
		}
	}
}
