//go:build integration

// Package engines_test compares a Python fan-out on Waybill with the workflow engines Restate and DBOS. Run it with
// `make bench-engines`.
package engines_test

import (
	"flag"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/test/harness"
)

var items = flag.Int("items", 1000, "number of items to which each measured run fans out")

const restateServer = "@restatedev/restate-server@1.8.1"

var (
	pythonPackages = []string{"dbos==3.9.0", "httpx==0.29.0", "hypercorn==0.18.0", "restate-sdk==1.5.5"}
	processes      = runtime.NumCPU() // the number of handler processes of each system
	workerReady    = regexp.MustCompile("worker is ready")
)

// rates holds the items per second of each round, by variant. A variant is one way to write the fan-out on a system.
type rates map[string][]float64

func TestMain(m *testing.M) { harness.Main(m) }

// BenchmarkEngines runs one round per iteration. Each round measures every system in turn, on a new server that fsyncs.
// A ratio is Waybill's rate divided by the variant's rate in the same round.
func BenchmarkEngines(b *testing.B) {
	r := rates{}
	for b.Loop() {
		r.measureWaybill(b)
		r.measureRestate(b)
		r.measureDBOS(b)
	}
	b.ReportMetric(0, "ns/op")
	b.Logf("%-13s %s items/s", "waybill", harness.Summarize(r["waybill"]))
	for _, variant := range []string{"restate-calls", "restate-steps", "dbos-queue", "dbos-steps"} {
		var ratios []float64
		for round, rate := range r[variant] {
			ratios = append(ratios, r["waybill"][round]/rate)
		}
		b.Logf("%-13s %s items/s; ratio %s", variant, harness.Summarize(r[variant]), harness.Summarize(ratios))
	}
}

func (r rates) measureWaybill(b *testing.B) {
	m := harness.Start(b)
	defer m.Kill()
	env := "WAYBILL_NATS=" + m.URL
	worker := harness.Program(b, "Waybill worker", python(b, env, "-m", "waybill", "worker", "bench_waybill:app", "--concurrency", strconv.Itoa(processes)))
	defer worker.Kill()
	worker.AwaitOutput(workerReady)
	r.measure(b, env, "waybill")
}

func (r rates) measureRestate(b *testing.B) {
	// The package's command is a Node.js wrapper around this binary, which would outlive the wrapper if the test crashed.
	pattern := filepath.Join(harness.NodeModules(b, restateServer), "node_modules", "@restatedev", "restate-server-*", "bin", "restate-server")
	binaries, _ := filepath.Glob(pattern)
	if len(binaries) != 1 {
		b.Fatalf("failed to find Restate's server for this platform: got %d matches of %s, want 1", len(binaries), pattern)
	}
	admin, ingress, service := porttest.Address(b), porttest.Address(b), porttest.Address(b)
	cmd := exec.Command(binaries[0], "--no-logo", "--base-dir", b.TempDir(), "--listen-mode", "tcp",
		"--bind-address", porttest.Address(b), "--advertised-host", "127.0.0.1")
	cmd.Env = append(os.Environ(), "RESTATE_DISABLE_TELEMETRY=true", "NO_PROXY=127.0.0.1",
		"RESTATE_ADMIN__BIND_ADDRESS="+admin, "RESTATE_INGRESS__BIND_ADDRESS="+ingress)
	server := harness.Program(b, "Restate server", cmd)
	defer server.Kill()
	env := "RESTATE_INGRESS_URL=http://" + ingress
	worker := harness.Program(b, "Restate worker", python(b, env, "bench_restate.py", service, strconv.Itoa(processes)))
	defer worker.Kill()
	worker.AwaitOutput(regexp.MustCompile(fmt.Sprintf("(?s)(Running on.*){%d}", processes)))
	awaitPost(b, server, "http://"+admin+"/deployments", fmt.Sprintf(`{"uri": "http://%s"}`, service))
	awaitPost(b, server, "http://"+ingress+"/bench/square", "1")
	r.measure(b, env, "restate-calls", "restate-steps")
}

// awaitPost repeats a JSON request until it succeeds. It fails the benchmark if the server exits.
func awaitPost(b *testing.B, server *harness.Process, url, body string) {
	client := http.Client{Timeout: harness.Timeout, Transport: &http.Transport{DisableKeepAlives: true}}
	harness.Await(b, "a successful POST to "+url, func() bool {
		if server.Ended() {
			b.Fatalf("the server of %s exited:\n%s", url, server.Output())
		}
		response, err := client.Post(url, "application/json", strings.NewReader(body))
		if err != nil {
			return false
		}
		defer response.Body.Close()
		return response.StatusCode < http.StatusMultipleChoices
	})
}

func (r rates) measureDBOS(b *testing.B) {
	// The harness disables fsync, which PostgreSQL enables by default. Each DBOS process pools up to 20 connections.
	postgres := harness.StartPostgres(b, "fsync=on", "max_connections="+strconv.Itoa(100+20*processes))
	defer postgres.Crash()
	env := "DBOS_SYSTEM_DATABASE_URL=" + postgres.URL("postgres")
	for i := range processes {
		worker := harness.Program(b, "DBOS worker", python(b, env, "bench_dbos.py", "worker-"+strconv.Itoa(i)))
		defer worker.Kill() //nolint:gocritic // every worker runs until the function returns
		worker.AwaitOutput(workerReady)
	}
	r.measure(b, env, "dbos-queue", "dbos-steps")
}

// measure adds one rate for each variant of a running system.
func (r rates) measure(b *testing.B, env string, variants ...string) {
	for _, variant := range variants {
		var out strings.Builder
		driver := harness.ProgramWithStdout(b, "driver", python(b, env, "driver.py", variant, strconv.Itoa(*items)), &out)
		code := driver.Exit(harness.Timeout)
		rate, err := strconv.ParseFloat(strings.TrimSpace(out.String()), 64)
		if code != 0 || err != nil {
			b.Fatalf("failed to measure %s: got exit code %d and output %q, want 0 and a rate\n%s", variant, code, &out, driver.Output())
		}
		r[variant] = append(r[variant], rate)
	}
}

// python returns a command that runs Python in testdata, with one more environment variable (NAME=VALUE).
func python(b *testing.B, env string, args ...string) *exec.Cmd {
	cmd := harness.PythonSDKWith(b, pythonPackages, args...)
	cmd.Dir, cmd.Env = "testdata", append(cmd.Env, env)
	return cmd
}
