//go:build integration

// Package alerts_test tests the metrics, the alert rules and the Grafana dashboard with the Prometheus tools.
package alerts_test

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/repo"
)

func TestMain(m *testing.M) { harness.Main(m) }

var rules = repo.Path("deploy/alerts")

func TestAlertRules_PassPromtool(t *testing.T) {
	for _, args := range [][]string{{"check", "rules", "waybill.rules.yaml"}, {"test", "rules", "waybill.rules.test.yaml"}} {
		cmd := exec.Command(harness.Promtool(t), args...)
		cmd.Dir = rules
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("promtool %v: %v\n%s", args, err, out)
		}
	}
}

var (
	metric = regexp.MustCompile(`waybill_[a-z_]+`)
	alert  = regexp.MustCompile(`(?m)alert: (\w+)$`)
	link   = regexp.MustCompile(`(?m)runbook: (docs/how-to/runbooks\.md)#(\w+)$`)
)

// Every metric used by a rule must be exported by an active mesh, and every alert must link to an
// existing runbook.
func TestAlertRules_ReferenceExistingMetricsAndRunbooks(t *testing.T) {
	file, err := os.ReadFile(filepath.Join(rules, "waybill.rules.yaml"))
	if err != nil {
		t.Fatal(err)
	}
	m := harness.Start(t)
	c := m.Connect()
	fails := func(context.Context, *client.Delivery) error { return io.ErrUnexpectedEOF }
	if _, err := c.Work(t.Context(), "e", "r", fails, client.MaxRetries(1)); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Publish(t.Context(), client.Queue("e", "r"), []byte("x")); err != nil {
		t.Fatal(err)
	}
	harness.Await(t, "the message to be dead-lettered", func() bool { return m.Queue("e", "r").Dead == 1 })
	get(t, m.HTTP+"/api/v1/system/reconcile")
	metrics := get(t, m.HTTP+"/metrics")
	// This mesh has no TLS, repair, restore, failed run, schedule or earlier scrape. The reference is generated from a scrape that has all.
	reference, err := os.ReadFile(repo.Path("docs/reference/metrics.md"))
	if err != nil {
		t.Fatal(err)
	}
	conditional := regexp.MustCompile(`waybill_(certificate|cluster_node_repaired|restore|runs|schedule_last|route_last_dead_letter)_\w+`).FindAllString(string(reference), -1)
	metrics += "\n" + strings.Join(conditional, " 0\n") + " 0"
	expressions := regexp.MustCompile(`(?m)expr: .*$`).FindAllString(string(file), -1)
	if len(expressions) < 10 {
		t.Fatalf("%d rules", len(expressions))
	}
	for _, name := range metric.FindAllString(strings.Join(expressions, "\n"), -1) {
		if strings.HasPrefix(name, harness.BrokerMetrics) {
			continue // this mesh has no remote broker; the broker outage tests check these metrics
		}
		if !strings.Contains(metrics, "\n"+name+"{") && !strings.Contains(metrics, "\n"+name+" ") {
			t.Errorf("/metrics has no %s", name)
		}
	}
	alerts, links := alert.FindAllSubmatch(file, -1), link.FindAllSubmatch(file, -1)
	if len(alerts) != len(expressions) || len(links) != len(alerts) {
		t.Errorf("got %d alerts and %d runbook links, want one link per alert", len(alerts), len(links))
	}
	runbooks, err := os.ReadFile(repo.Path("docs/how-to/runbooks.md"))
	if err != nil {
		t.Fatal(err)
	}
	for i, a := range alerts {
		if !bytes.EqualFold(links[i][2], a[1]) || !strings.Contains(string(runbooks), "\n## "+string(a[1])+"\n") {
			t.Errorf("runbooks.md has no section for %s", a[1])
		}
	}
}

func TestGuide_DocumentsEveryCounter(t *testing.T) {
	page, err := os.ReadFile(repo.Path("docs/reference/metrics.md"))
	if err != nil {
		t.Fatal(err)
	}
	for c := range ledger.NumCounters {
		if !strings.Contains(string(page), "`waybill_"+c.String()+"_total`") {
			t.Errorf("metrics.md does not explain %s", c)
		}
	}
}

func get(t *testing.T, url string) string {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, http.NoBody)
	if err != nil {
		t.Fatal(err)
	}
	resp, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer http.DefaultClient.CloseIdleConnections()
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		t.Fatalf("%s: %d %v: %s", url, resp.StatusCode, err, body)
	}
	return string(body)
}
