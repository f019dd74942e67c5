package cli

import (
	"encoding/json"
	"io"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/internal/daemon"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/nats/natsserver"
	"github.com/waybill-mq/waybill/services/dlq"
	"github.com/waybill-mq/waybill/services/gateway"
	"github.com/waybill-mq/waybill/services/registry"
	"github.com/waybill-mq/waybill/services/retry"
	"github.com/waybill-mq/waybill/services/router"
)

// outageQueries lists the read-only commands and HTTP operations, each with the services without which it may fail.
// Without any other service, it must give its complete result or mark the result as partial.
var outageQueries = map[string]string{
	"broker ls":                  "router",
	"cluster status":             "",
	"config history":             "registry",
	"config show":                "registry",
	"dlq causes":                 "dlq",
	"dlq export":                 "dlq",
	"dlq ls":                     "dlq",
	"dlq ls run/parse":           "dlq",
	"dlq show {id}":              "dlq",
	"execution input run":        "router",
	"execution ls":               "router",
	"execution show run":         "router",
	"mesh audit":                 "registry",
	"mesh ready":                 "registry router retry dlq",
	"mesh reconcile":             "",
	"mesh stats":                 "",
	"mesh upgrade status":        "registry",
	"message delayed ls":         "retry",
	"message history {id}":       "",
	"message ls":                 "router",
	"message ls --state dead":    "router dlq",
	"message ls --state delayed": "router retry",
	"message status {handle}":    "router",
	"observer ls":                "registry router",
	"observer show {observer}":   "registry router",
	"queue ls":                   "",
	"queue ls run":               "",
	"queue options mail":         "registry router",
	"queue peek mail":            "router",
	"queue show mail":            "registry",
	"queue show run/parse":       "",
	"queue stages":               "registry",
	"schedule ls":                "registry",
	"schedule show yearly":       "registry",
	"task ls":                    "dlq",
	"task show {task}":           "dlq",
	"user ls":                    "registry",
	"webhook ls":                 "gateway",
	"webhook show hook":          "gateway",
	"worker ls":                  "registry",
	"worker subscriptions":       "registry",

	"/audit":                         "registry",
	"/brokers":                       "router",
	"/cluster":                       "",
	"/dead-letters":                  "dlq",
	"/dead-letters/causes":           "dlq",
	"/dead-letters/export":           "dlq",
	"/dead-letters/search":           "dlq",
	"/dead-letters/{id}":             "dlq",
	"/delayed":                       "retry",
	"/executions":                    "router",
	"/executions/{execution}/status": "router",
	"/functions":                     "registry",
	"/handles/{handle}":              "router",
	"/job-queues":                    "registry",
	"/job-queues/{queue}":            "registry",
	"/messages?state=dead":           "router dlq",
	"/messages/{id}":                 "",
	"/observers":                     "registry router",
	"/observers/{observer}":          "registry router",
	"/queues":                        "",
	"/queues/latency?queue=mail":     "router",
	"/queues/options?queue=mail":     "registry router",
	"/queues/peek?queue=mail":        "router",
	"/ready":                         "",
	"/schedules":                     "registry",
	"/schedules/{schedule}":          "registry",
	"/stats":                         "",
	"/subscriptions":                 "registry",
	"/system/reconcile":              "",
	"/tasks":                         "dlq",
	"/tasks/{task}":                  "dlq",
	"/upgrade":                       "registry",
	"/webhooks":                      "",
	"/webhooks/{name}":               "",
	"/workers":                       "registry",
}

// notQueries matches the commands that change or wait for something, or that need no mesh.
var notQueries = regexp.MustCompile(`^(up|init|nats|demo|pub .*|work|observe|call|relay|backup|restore|` +
	`config (check|diff|apply|rollback|schema)|user (limits|permissions)|mesh (blob referenced|diagnose|upgrade finalize)|cluster verify|` +
	`broker (drain|retire|capabilities)|observer match|execution (start|result|skip|signal|rerun|close)|` +
	`.* (add|cancel|define|discard|edit|expire|pause|prune|purge|redrive|release|remove|resume|rm|rotate|trigger|wait))$`)

var (
	// waitingQueries matches the queries that wait for seconds for a missing service. Only the integration test runs them.
	waitingQueries = regexp.MustCompile(`cluster|ready|reconcile|stats|upgrade`)
	// partialMarker matches the JSON fields by which a script recognizes a partial result.
	partialMarker = regexp.MustCompile(`"(missing|incomplete|unchecked|unavailable_brokers|problems|not_ready)":\s*\[\s*"|"partial_reason"`)
	// volatileField matches the JSON fields that depend on the time of the request.
	volatileField = regexp.MustCompile(`"(oldest_ready_ms|at|now)":\s*[^,}]+,?\s*`)
	pathParameter = regexp.MustCompile(`\{\w+\}`)
)

var outageServices = []string{"registry", "retry", "dlq", "router", "gateway"}

func TestOutage_QueriesReportWhatIsKnownWithoutStoppedService(t *testing.T) {
	t.Parallel()
	m := startOutageMesh(t, slices.DeleteFunc(slices.Sorted(maps.Keys(outageQueries)), waitingQueries.MatchString))
	m.checkTableIsComplete()
	for _, service := range outageServices {
		m.stop(service)
		m.checkWithout(service)
		switch service {
		case "registry":
			m.wantOutput("cluster status", ExitUnhealthy, `(?s) online .*\nrouter +a .*\ndegraded: no registry responded\n$`)
		case "dlq":
			m.wantOutput("queue ls", ExitUnreachable, `(?s)/jobs/mail +1 +0 +0 +unknown .*/later/parse +0 +0 +1 +unknown .*\nmissing: the dlq service is unavailable\n$`)
			m.wantOutput("message history 018f0000-0000-7000-8000-000000000001", ExitUnreachable, "the logs of dlq could not be searched")
		}
		m.start(service)
		m.mustRun("mesh ready --wait 3m")
	}
}

// outageMesh is a mesh whose services stop independently.
type outageMesh struct {
	t           *testing.T
	server      *natsserver.Server
	api         string
	services    map[string]daemon.Service
	names       *strings.Replacer // fills the placeholders of outageQueries
	queries     []string
	complete    map[string]queryResult // the results of queries with all services
	concurrency int
}

type queryResult struct {
	code           int // the exit code; ExitUnreachable for the HTTP status 503, and ExitTimeout for 504
	stdout, stderr string
}

// startOutageMesh starts a mesh that has a ready, a delayed and a dead message, and one object of each other kind.
func startOutageMesh(t *testing.T, queries []string) *outageMesh {
	t.Helper()
	m := &outageMesh{t: t, server: meshtest.Server(t), services: map[string]daemon.Service{}, queries: queries, concurrency: 8}
	m.server.SetOnline()
	t.Cleanup(func() {
		for _, service := range slices.Backward(outageServices) {
			m.stop(service)
		}
	})
	for _, service := range outageServices {
		m.start(service)
	}
	m.mustRun("mesh ready --wait 3m")
	m.mustRun("queue define mail")
	m.mustRun("schedule add yearly @yearly x --topic news")
	m.mustRun("webhook add hook https://127.0.0.1:1/hook --topic news")
	m.mustRun("execution start parse 1 --id run")
	m.mustRun("work run/parse --count 1 --exec false --max-retries 1")
	m.mustRun("pub queue later/parse x --delay 1h")
	handle := m.awaitField("pub job mail send {}", "handle")
	id := m.awaitField("dlq ls", "message_id")
	task := m.awaitField("dlq redrive --error none --detach", "id")
	m.mustRun("task show --follow " + task)
	m.names = strings.NewReplacer("{observer}", m.awaitField("observer ls", "queue"), "{id}", id, "{handle}", handle, "{task}", task, "{execution}", "run", "{queue}", "mail", "{name}", "hook", "{schedule}", "yearly")
	m.complete = m.queryAll(true)
	for query, r := range m.complete {
		if r.code != ExitOK {
			t.Fatalf("%s: got %+v with all services, want success", query, r)
		}
	}
	return m
}

func (m *outageMesh) start(name string) {
	m.t.Helper()
	var (
		s   daemon.Service
		err error
	)
	switch o := (mesh.ConnectOptions{URL: m.server.URL()}); name {
	case "registry":
		s, err = registry.New(registry.Options{Mesh: o, Instance: "a"})
	case "retry":
		s, err = retry.New(retry.Options{Mesh: o, Instance: "a"})
	case "dlq":
		s, err = dlq.New(dlq.Options{Mesh: o, Instance: "a"})
	case "router":
		s, err = router.New(router.Options{Mesh: o, Instance: "a", Shards: 2})
	default:
		s, err = gateway.New(gateway.Options{Mesh: o, Instance: "a", Listen: "127.0.0.1:0"})
	}
	if err == nil {
		err = s.Start(meshtest.Context(m.t))
	}
	if err != nil {
		m.t.Fatal(err)
	}
	if g, ok := s.(*gateway.Service); ok {
		m.api = "http://" + g.Address()
	}
	m.services[name] = s
}

func (m *outageMesh) stop(name string) {
	m.t.Helper()
	if s := m.services[name]; s != nil {
		if err := s.Stop(meshtest.Context(m.t)); err != nil {
			m.t.Error(err)
		}
	}
}

func (m *outageMesh) run(command string) queryResult {
	var stdout, stderr strings.Builder
	code := Run(m.t.Context(), strings.Fields(command+" --nats "+m.server.URL()), "v1", strings.NewReader(""), &stdout, &stderr)
	return queryResult{code, stdout.String(), stderr.String()}
}

func (m *outageMesh) mustRun(command string) string {
	m.t.Helper()
	r := m.run(command)
	if r.code != ExitOK {
		m.t.Fatalf("%s: got %+v, want success", command, r)
	}
	return r.stdout
}

func (m *outageMesh) wantOutput(command string, code int, pattern string) {
	m.t.Helper()
	if r := m.run(command); r.code != code || !regexp.MustCompile(pattern).MatchString(r.stdout+r.stderr) {
		m.t.Errorf("%s: got %+v, want exit code %d and %q", command, r, code, pattern)
	}
}

// awaitField repeats a command until its JSON output has a string field of the given name, and returns the value.
func (m *outageMesh) awaitField(command, name string) string {
	m.t.Helper()
	var match []string
	meshtest.Eventually(m.t, command+" to print "+name, func() bool {
		match = regexp.MustCompile(`"` + name + `": "([^"]+)"`).FindStringSubmatch(m.mustRun(command + " --json"))
		return match != nil
	})
	return match[1]
}

func (m *outageMesh) get(path string) queryResult {
	response, err := http.Get(m.api + path)
	if err != nil {
		return queryResult{code: ExitFailure, stderr: err.Error()}
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode == http.StatusOK {
		return queryResult{stdout: string(body)}
	}
	if code := map[int]int{http.StatusServiceUnavailable: ExitUnreachable, http.StatusGatewayTimeout: ExitTimeout}[response.StatusCode]; code != 0 {
		return queryResult{code: code, stderr: string(body)}
	}
	return queryResult{code: ExitFailure, stderr: string(body)}
}

// queryAll runs the queries concurrently.
func (m *outageMesh) queryAll(withHTTP bool) map[string]queryResult {
	queries := slices.DeleteFunc(slices.Clone(m.queries), func(q string) bool { return q[0] == '/' && !withHTTP })
	results := make([]queryResult, len(queries))
	var running errgroup.Group
	running.SetLimit(m.concurrency)
	for i, query := range queries {
		running.Go(func() error {
			if query = m.names.Replace(query); query[0] == '/' {
				results[i] = m.get("/api/v1" + query)
			} else {
				results[i] = m.run(query + " --json")
			}
			return nil
		})
	}
	_ = running.Wait()
	byQuery := map[string]queryResult{}
	for i, r := range results {
		r.stdout = volatileField.ReplaceAllString(r.stdout, "")
		byQuery[queries[i]] = r
	}
	return byQuery
}

// checkTableIsComplete fails the test if outageQueries lacks a command or an HTTP operation.
func (m *outageMesh) checkTableIsComplete() {
	m.t.Helper()
	var spec struct {
		Paths map[string]map[string]any `json:"paths"`
	}
	if err := json.Unmarshal([]byte(m.get("/openapi.json").stdout), &spec); err != nil {
		m.t.Fatal(err)
	}
	var names []string
	for path, methods := range spec.Paths {
		if path, ok := strings.CutPrefix(path, "/api/v1"); ok && methods["get"] != nil {
			names = append(names, pathParameter.ReplaceAllString(path, "*"))
		}
	}
	for _, command := range mustParser(m.t).Model.Leaves(true) {
		if !notQueries.MatchString(command.Path()) {
			names = append(names, command.Path())
		}
	}
	for query := range outageQueries {
		query, _, _ = strings.Cut(pathParameter.ReplaceAllString(query, "*"), "?")
		names = slices.DeleteFunc(names, func(name string) bool { return strings.HasPrefix(query+" ", name+" ") })
	}
	if len(names) > 0 {
		m.t.Errorf("got no entry for %q, want one in outageQueries or notQueries", names)
	}
}

// checkWithout checks the results of the queries while a service is missing.
func (m *outageMesh) checkWithout(service string) {
	m.t.Helper()
	for query, got := range m.queryAll(service != "gateway") {
		want := m.complete[query].stdout
		hasFailed := got.code == ExitUnreachable || got.code == ExitTimeout
		// Unknown effective options are omitted.
		isPartial := hasFailed || partialMarker.MatchString(got.stdout) || strings.Count(got.stdout, `"effective"`) != strings.Count(want, `"effective"`)
		// The upgrade status lists the instances, and a gateway's webhooks are workers.
		hasChanged := strings.Contains(query, "upgrade") || service == "gateway"
		switch {
		case got.code != ExitOK && got.code != ExitUnhealthy && !hasFailed:
			m.t.Errorf("%s without %s: got %+v, want success, UNAVAILABLE or TIMEOUT", query, service, got)
		case hasFailed && got.stdout == "" && !slices.Contains(strings.Fields(outageQueries[query]), service):
			m.t.Errorf("%s without %s: got only %q, want what the other services know", query, service, got.stderr)
		case !isPartial && !hasChanged && got.stdout != want:
			m.t.Errorf("%s without %s: got %s, want it marked as partial, or equal to %s", query, service, got.stdout, want)
		}
	}
}
