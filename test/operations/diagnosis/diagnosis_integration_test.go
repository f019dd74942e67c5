//go:build integration

package diagnosis_test

import (
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// Every line of the diagnostic report must fail with an error code, and the diagnostic must succeed
// again after the router returns.
func TestDiagnosis_FailsWithoutRouter(t *testing.T) {
	t.Parallel()
	m := harness.StartSeparate(t, map[string]int{"router": 1})
	subscribeAll(t, m.Connect())
	m.Instance("router-1").End()
	var (
		wg      sync.WaitGroup
		command harness.CommandResult
	)
	wg.Go(func() { command = m.Run("mesh", "diagnose") })
	status, text := diagnose(t, m.Mesh, "", "application/json")
	wg.Wait()
	r := parse(t, text)
	if status != http.StatusServiceUnavailable || r.OK || len(r.Lines) != 4 {
		t.Fatalf("%d, want 503 and 4 lines:\n%s", status, text)
	}
	codes := map[string]int{}
	for _, l := range r.Lines {
		if l.OK || l.Error == nil {
			t.Errorf("got line %+v without a router, want a failure", l)
			continue
		}
		codes[l.Error.Code]++
	}
	maps.DeleteFunc(codes, func(code string, _ int) bool { return code == "UNAVAILABLE" || code == "TIMEOUT" })
	if len(codes) > 0 {
		t.Errorf("unexpected codes: %v", codes)
	}
	if command.Code != 1 || strings.Count(command.Stdout, "FAILED  ") != 4 {
		t.Errorf("got exit code %d, want 1 and 4 failed lines:\n%s%s", command.Code, command.Stdout, command.Stderr)
	}

	m.Instance("router-1").Start()
	m.AwaitReady()
	awaitHealthy(t, m.Mesh, "", "")
}

// While NATS is down, the report must still list every previously known route and topic, as failed.
// This applies even to a gateway that has not run a diagnostic before.
func TestDiagnosis_FailsWithoutNATS(t *testing.T) {
	t.Parallel()
	m := harness.StartSeparate(t, map[string]int{"gateway": 2})
	subscribeAll(t, m.Connect())
	m.Instance("gateway-2").End()
	m.Instance("gateway-2").Start()
	m.AwaitReady()
	before := parse(t, awaitHealthy(t, m.Mesh, "", "application/json"))
	m.KillNATS()
	for range 2 {
		harness.Await(t, "the gateway to detect the NATS outage", func() bool {
			status, text := diagnose(t, m.Mesh, "", "application/json")
			r := parse(t, text)
			if status != http.StatusServiceUnavailable || r.OK || len(r.Lines) != len(before.Lines) {
				t.Fatalf("%d, want 503 and %d lines:\n%s", status, len(before.Lines), text)
			}
			return !slices.ContainsFunc(r.Lines, func(l line) bool { return l.OK || l.Error == nil || l.Error.Code != "UNAVAILABLE" })
		})
		m.NextGateway()
	}
	m.RestartNATS()
	awaitHealthy(t, m.Mesh, "", "")
}

func TestDiagnosis_ConcurrentRunsAreIsolated(t *testing.T) {
	m := harness.Start(t)
	called := subscribeAll(t, m.Connect())
	var wg sync.WaitGroup
	for range 6 {
		wg.Go(func() {
			if text := awaitHealthy(t, m, "", ""); strings.Count(text, "\n") != 4 {
				t.Errorf("want 4 lines:\n%s", text)
			}
		})
	}
	wg.Wait()
	if called.Load() != 0 {
		t.Errorf("handlers were called %d times", called.Load())
	}
}

func TestDiagnosis_ReportsEachNamedQueue(t *testing.T) {
	t.Parallel()
	const queues = 17 // more than there are shards, so that at least two share one
	var file, want strings.Builder
	for i := range queues {
		fmt.Fprintf(&file, "  q%02d: {concurrency: 2}\n", i)
		fmt.Fprintf(&want, `ok +/jobs/q%02d +1 queue on 1 shard +publish .*\n`, i)
	}
	m := harness.Start(t, "--config", harness.WriteConfig(t, "queue_configs:\n"+file.String()))
	if got := m.Run("queue", "define", "runtime"); got.Code != 0 {
		t.Fatalf("queue define: %+v", got)
	}
	status, text := diagnose(t, m, "", "")
	if status != http.StatusOK || !regexp.MustCompile(`^`+want.String()+`ok +/jobs/runtime .*\n$`).MatchString(text) {
		t.Errorf("got status %d and\n%s\nwant 200 and one line per named queue", status, text)
	}
}

// The diagnostic must not call application handlers or leave state behind.
func TestDiagnosis_ReportsEveryRouteAndTopic(t *testing.T) {
	t.Parallel()
	m := harness.Start(t)
	if text := awaitHealthy(t, m, "", ""); !regexp.MustCompile(`^ok +diagnosis +0 queues on 16 shards .*\n$`).MatchString(text) {
		t.Errorf("unexpected output for a mesh without subscriptions:\n%s", text)
	}
	called := subscribeAll(t, m.Connect())
	if _, err := m.Connect().Publish(t.Context(), client.Queue("run-1", "mail"), nil); err != nil {
		t.Fatal(err)
	}
	harness.Await(t, "the message to be handled", func() bool { return called.Load() == 1 })
	harness.Await(t, "the acknowledgment to be counted", func() bool { return m.Stats()["router"].Counters["acknowledged"] == 1 })

	before := m.Stats()["router"].Counters
	text := awaitHealthy(t, m, "", "")
	want := []string{`ok +index\.words +1 queue on 1 shard `, `ok +mail +1 queue on 1 shard `, `ok +parse +2 queues on [12] shards? `, `ok +/topic/orders\.created +2 queues on 1 shard `}
	lines := strings.Split(strings.TrimSpace(text), "\n")
	if len(lines) != len(want) {
		t.Fatalf("want %d lines:\n%s", len(want), text)
	}
	for i, l := range lines {
		if !regexp.MustCompile(`^` + want[i] + ` publish [0-9.]+ ms, consume [0-9.]+ ms$`).MatchString(l) {
			t.Errorf("line %d is %q, want %s", i+1, l, want[i])
		}
	}
	if called.Load() != 1 {
		t.Errorf("handlers were called %d times for the diagnosis", called.Load()-1)
	}
	checkNoResidue(t, m, before)
}
