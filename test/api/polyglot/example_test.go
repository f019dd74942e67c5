//go:build integration

package polyglot_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	otlp "go.opentelemetry.io/proto/otlp/trace/v1"

	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/repo"
)

const exampleDir = "examples/orders/"

// example holds the README and the compiled workers of the example in exampleDir.
type example struct {
	readme              string
	validator, shipping string // paths of the programs
}

func TestExample_FormsOneTrace(t *testing.T) {
	t.Parallel()
	e := buildExample(t)
	t.Run("builtin", func(t *testing.T) {
		t.Parallel()
		e.run(t, "builtin")
	})
	t.Run("rabbitmq", func(t *testing.T) {
		t.Parallel()
		e.run(t, "rabbitmq", harness.OnRabbitMQ(t, live.SharedRabbitMQ(t).VirtualHost(t))...)
	})
}

func buildExample(t *testing.T) *example {
	t.Helper()
	read := func(name string) []byte {
		text, err := os.ReadFile(repo.Path(exampleDir + name))
		if err != nil {
			t.Fatal(err)
		}
		return text
	}
	var manifest struct{ Dependencies map[string]string }
	decode(t, read("package.json"), &manifest)
	var packages []string
	for name, version := range manifest.Dependencies {
		packages = append(packages, name+"@"+version)
	}
	slices.Sort(packages)
	e := &example{
		readme:    string(read("README.md")),
		validator: filepath.Join(t.TempDir(), "validator"),
		shipping:  harness.TypeScript(t, repo.Path(exampleDir+"ship.mts"), packages...),
	}
	runToEnd(t, exec.Command("go", "build", "-buildvcs=false", "-ldflags=-s -w", "-o", e.validator, repo.Path(exampleDir)))
	return e
}

// quote returns the groups of the first match of pattern in the README.
func (e *example) quote(t *testing.T, pattern string) []string {
	t.Helper()
	match := regexp.MustCompile(pattern).FindStringSubmatch(e.readme)
	if match == nil {
		t.Fatalf("the example's README has no match for %s", pattern)
	}
	return match[1:]
}

// run follows the README on a mesh that it starts with meshArgs.
func (e *example) run(t *testing.T, broker string, meshArgs ...string) {
	collector := &harness.Collector{}
	server := httptest.NewServer(collector)
	t.Cleanup(server.Close)
	env := []string{"OTEL_EXPORTER_OTLP_ENDPOINT=" + server.URL, "OTEL_BSP_SCHEDULE_DELAY=50"}
	m := harness.StartWithEnv(t, env, meshArgs...)
	env = append(env, "WAYBILL_NATS="+m.URL, "PATH="+filepath.Dir(harness.Binary(t))+":"+os.Getenv("PATH"))
	withEnv := func(cmd *exec.Cmd, more ...string) *exec.Cmd {
		cmd.Env = slices.Concat(cmd.Environ(), env, more)
		return cmd
	}
	validator := harness.Program(t, "validator", withEnv(exec.Command(e.validator)))
	python := harness.PythonSDK(t, "-m", "waybill", "worker", "charge:app")
	python.Dir = repo.Path(exampleDir)
	billing := harness.Program(t, "billing", withEnv(python))
	shipTo := func(countries string) *harness.Process {
		worker := filepath.Join(filepath.Dir(e.shipping), "..", "src", "worker-command.js")
		return harness.Program(t, "shipping", withEnv(exec.Command("node", worker, e.shipping), "COUNTRIES="+countries, "OTEL_SERVICE_NAME=shipping"))
	}
	shipping := shipTo("DE,FR")

	curl := e.quote(t, `curl -d '(.*)' http://127\.0\.0\.1:8000(\S+)`)
	postOrder(t, m.HTTP+curl[1], curl[0], broker)
	validator.AwaitOutput(regexp.MustCompile("order 7 is valid"))
	billing.AwaitOutput(regexp.MustCompile("charged order 7 on attempt 2"))
	id := shipping.AwaitOutput(regexp.MustCompile(`cannot ship order 7; dead-lettering message (\S+)\n`))[1]
	m.AwaitDead("shop", "orders.ship", 1)
	stopProgram(t, shipping)

	shipping = shipTo("DE,FR,NZ")
	runToEnd(t, withEnv(exec.Command("sh", "-ec", e.quote(t, `(?m)^(TRACEPARENT=.*)`)[0]), "ID="+id))
	shipping.AwaitOutput(regexp.MustCompile("shipped order 7 to NZ"))

	// Each program exports its remaining spans when it exits.
	for _, p := range []*harness.Process{validator, billing, shipping} {
		stopProgram(t, p)
	}
	m.AwaitIdle("shop", harness.Timeout)
	stopProgram(t, m.Process())
	spans := collector.All()
	if got, want := exportedPaths(spans), documentedPaths(e.quote(t, "(?s)```text\n(.*?)```")[0]); !slices.Equal(got, want) {
		t.Fatalf("got the spans\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	checkConventions(t, spans)
	trace := spans[0].Trace
	redrive, attempts := collector.Spans(trace, "redrive orders.")[0], collector.Spans(trace, "deliver orders.ship")
	if got := attempts[1].Linked; !slices.Contains(got, attempts[0].ID) || !slices.Contains(got, redrive.ID) {
		t.Errorf("got the links %v after the redrive, want the failed attempt %s and the redrive %s", got, attempts[0].ID, redrive.ID)
	}
}

func postOrder(t *testing.T, url, order, wantBroker string) {
	t.Helper()
	response, err := http.Post(url, "application/x-www-form-urlencoded", strings.NewReader(order))
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	var receipt struct{ Broker string }
	if err := json.NewDecoder(response.Body).Decode(&receipt); err != nil || receipt.Broker != wantBroker {
		t.Fatalf("got %s, the broker %q and the error %v, want a receipt from %s", response.Status, receipt.Broker, err, wantBroker)
	}
}

// stopProgram sends SIGTERM and requires a successful exit.
func stopProgram(t *testing.T, p *harness.Process) {
	t.Helper()
	p.Terminate()
	if code := p.Exit(harness.Timeout); code != 0 {
		t.Errorf("got exit code %d, want 0:\n%s", code, p.Output())
	}
}

// documentedPaths returns the sorted paths from the root to each line of an indented tree.
func documentedPaths(tree string) (paths []string) {
	var ancestors []string
	for line := range strings.Lines(tree) {
		depth := (len(line) - len(strings.TrimLeft(line, " "))) / 2
		ancestors = append(ancestors[:depth], strings.Join(strings.Fields(line), " "))
		paths = append(paths, strings.Join(ancestors, " > "))
	}
	slices.Sort(paths)
	return paths
}

// exportedPaths is like documentedPaths for spans. It looks for a span's parent only in the same trace.
func exportedPaths(spans []*harness.Span) (paths []string) {
	var pathOf func(s *harness.Span) string
	pathOf = func(s *harness.Span) string {
		label := s.GetName() + " " + s.Service
		if outcome, ok := s.Attribute("waybill.outcome").(string); ok {
			label += " " + outcome
		}
		if s.Parent == "" {
			return label
		}
		if i := slices.IndexFunc(spans, func(p *harness.Span) bool { return p.Trace == s.Trace && p.ID == s.Parent }); i >= 0 {
			return pathOf(spans[i]) + " > " + label
		}
		return "(missing parent) > " + label
	}
	for _, s := range spans {
		paths = append(paths, pathOf(s))
	}
	slices.Sort(paths)
	return paths
}

// checkConventions checks the spans of messages against the OpenTelemetry messaging conventions.
func checkConventions(t *testing.T, spans []*harness.Span) {
	t.Helper()
	operations := map[string]struct {
		kind          otlp.Span_SpanKind
		operationType any
	}{
		"publish":     {otlp.Span_SPAN_KIND_PRODUCER, "send"},
		"redrive":     {otlp.Span_SPAN_KIND_PRODUCER, "send"},
		"deliver":     {otlp.Span_SPAN_KIND_CONSUMER, "process"},
		"process":     {otlp.Span_SPAN_KIND_CONSUMER, "process"},
		"delay":       {otlp.Span_SPAN_KIND_INTERNAL, nil},
		"dead_letter": {otlp.Span_SPAN_KIND_INTERNAL, nil},
	}
	messageIDs := map[string]string{} // by destination; each queue has one message
	for _, s := range spans {
		operation, route, ok := strings.Cut(s.GetName(), " ")
		if !ok {
			continue // the redrive request
		}
		what := fmt.Sprintf("span %q of %s", s.GetName(), s.Service)
		if got, want := s.GetKind(), operations[operation].kind; got != want {
			t.Errorf("%s: got the kind %v, want %v", what, got, want)
		}
		if messageIDs[route] == "" {
			messageIDs[route], _ = s.Attribute("messaging.message.id").(string)
		}
		want := object{
			"messaging.system": "waybill", "messaging.message.id": messageIDs[route],
			"messaging.operation.name": operation, "messaging.operation.type": operations[operation].operationType,
			"messaging.destination.name": "/queue/shop/" + route, "messaging.destination.template": "/queue/{execution}/" + route,
			"waybill.execution": "shop",
		}
		if outcome := s.Attribute("waybill.outcome"); outcome != nil {
			failed := outcome != "acknowledged"
			if got := s.GetStatus().GetCode(); (got == otlp.Status_STATUS_CODE_ERROR) != failed {
				t.Errorf("%s: got the status %v for the outcome %v, want an error only for a failure", what, got, outcome)
			}
			want["error.type"] = nil
			if failed {
				want["error.type"] = outcome
			}
		}
		for key, value := range want {
			if got := s.Attribute(key); got != value {
				t.Errorf("%s: got %s = %v, want %v", what, key, got, value)
			}
		}
	}
}
