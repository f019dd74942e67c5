//go:build integration

package alerts_test

import (
	"encoding/json"
	"fmt"
	"math"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/repo"
)

// dashboard is the part of a Grafana dashboard that holds queries.
type dashboard struct {
	Panels []struct {
		Title   string `json:"title"`
		Type    string `json:"type"`
		Targets []struct {
			Expr     string `json:"expr"`
			Exemplar bool   `json:"exemplar"`
		} `json:"targets"`
	} `json:"panels"`
	Templating struct {
		List []struct {
			Name  string `json:"name"`
			Type  string `json:"type"`
			Query string `json:"query"`
		} `json:"list"`
	} `json:"templating"`
}

// variables replaces the dashboard's variables as Grafana does when all routes are selected.
var variables = strings.NewReplacer("$job", "waybill", "$route", ".+", "$__rate_interval", "10m")

var labelValues = regexp.MustCompile(`^label_values\((.+), (\w+)\)$`)

func TestDashboard_QueriesReturnDataFromPrometheus(t *testing.T) {
	t.Parallel()
	source := readFile(t, repo.Path("deploy/grafana/waybill.json"))
	var d dashboard
	if err := json.Unmarshal([]byte(source), &d); err != nil || len(d.Panels) == 0 {
		t.Fatalf("got %d panels: %v", len(d.Panels), err)
	}
	// A query can return data although one of its alternatives names an unknown metric.
	reference := readFile(t, repo.Path("docs/reference/metrics.md"))
	for _, name := range metric.FindAllString(source, -1) {
		if !strings.Contains(reference, "`"+strings.TrimSuffix(name, "_bucket")+"`") {
			t.Errorf("the dashboard uses the unknown metric %s", name)
		}
	}

	m := harness.Start(t)
	p := startPrometheus(t, m.HTTP)
	traffic := startTraffic(t, m)
	traffic.round()
	// A rate needs a scrape before and after a round. The three metrics come from separate replies, of which
	// a scrape may miss any.
	p.await("waybill_route_messages_dead == 1 and waybill_route_delivered_total and waybill_route_handler_duration_seconds_count")
	traffic.round()
	p.await(`waybill_route_messages_dead == 2 and waybill_route_handler_duration_seconds_count == 6`)

	for _, panel := range d.Panels {
		if panel.Type != "row" && len(panel.Targets) == 0 {
			t.Errorf("panel %q has no query", panel.Title)
		}
		for _, target := range panel.Targets {
			query := variables.Replace(target.Expr)
			p.await(query)
			if target.Exemplar && !slices.Contains(p.exemplars(query), traceID) {
				t.Errorf("panel %q: got exemplars %q, want the trace %s", panel.Title, p.exemplars(query), traceID)
			}
		}
	}
	for _, v := range d.Templating.List {
		if v.Type != "query" {
			continue
		}
		match := labelValues.FindStringSubmatch(variables.Replace(v.Query))
		if match == nil {
			t.Fatalf("variable %s: got query %q, want label_values(SELECTOR, LABEL)", v.Name, v.Query)
		}
		var values []string
		p.get("label/"+match[2]+"/values", url.Values{"match[]": {match[1]}}, &values)
		if len(values) == 0 {
			t.Errorf("variable %s has no values", v.Name)
		}
	}
	example := strings.ReplaceAll(readFile(t, repo.Path("examples/autoscale/scaler.yaml")), "wordcount.count", "parse")
	recipes := regexp.MustCompile(`(?m)^ +query: (.+)$`).FindAllStringSubmatch(readFile(t, repo.Path("docs/how-to/autoscale.md"))+example, -1)
	if len(recipes) == 0 {
		t.Error("autoscale.md has no queries")
	}
	for _, recipe := range recipes {
		p.await(recipe[1])
	}
}

// prometheus is a Prometheus server that scrapes a mesh.
type prometheus struct {
	t   *testing.T
	url string
}

// startPrometheus starts a server that scrapes the gateways at the given URLs and evaluates the alert rules.
func startPrometheus(t *testing.T, gateways ...string) *prometheus {
	t.Helper()
	dir, address := t.TempDir(), porttest.Address(t)
	// The interval also limits the duration of a scrape.
	config := fmt.Sprintf(`
global: {scrape_interval: 4s, evaluation_interval: 1s}
rule_files: [%q]
scrape_configs: [{job_name: waybill, static_configs: [{targets: ["%s"]}]}]
`, filepath.Join(rules, "waybill.rules.yaml"), strings.ReplaceAll(strings.Join(gateways, `", "`), "http://", ""))
	if err := os.WriteFile(filepath.Join(dir, "prometheus.yaml"), []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(harness.Prometheus(t), "--config.file=prometheus.yaml", "--storage.tsdb.path=data", "--web.listen-address="+address, "--enable-feature=exemplar-storage")
	cmd.Dir = dir
	harness.Program(t, "prometheus", cmd).AwaitOutput(regexp.MustCompile(`Server is ready to receive web requests`))
	t.Cleanup(http.DefaultClient.CloseIdleConnections)
	return &prometheus{t, "http://" + address}
}

// get decodes the data of a response of the query API.
func (p *prometheus) get(path string, query url.Values, data any) {
	p.t.Helper()
	body := get(p.t, p.url+"/api/v1/"+path+"?"+query.Encode())
	response := struct {
		Data any `json:"data"`
	}{data}
	if err := json.Unmarshal([]byte(body), &response); err != nil {
		p.t.Fatalf("%s: %v", body, err)
	}
}

// await waits until the query returns a finite number.
func (p *prometheus) await(query string) {
	p.t.Helper()
	harness.Await(p.t, "data for "+query, func() bool {
		var data struct{ Result []struct{ Value [2]any } }
		p.get("query", url.Values{"query": {query}}, &data)
		for _, sample := range data.Result {
			if n, err := strconv.ParseFloat(sample.Value[1].(string), 64); err == nil && !math.IsNaN(n) && !math.IsInf(n, 0) {
				return true
			}
		}
		return false
	})
}

// exemplars returns the trace ids that Grafana would show with the query.
func (p *prometheus) exemplars(query string) (traces []string) {
	p.t.Helper()
	var data []struct {
		Exemplars []struct{ Labels map[string]string }
	}
	p.get("query_exemplars", url.Values{"query": {query}}, &data)
	for _, series := range data {
		for _, e := range series.Exemplars {
			traces = append(traces, e.Labels["trace_id"])
		}
	}
	return traces
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}
