//go:build integration

package python_test

import (
	"bytes"
	"flag"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/test/bench/delay"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

var scale = flag.Float64("scale", 1, "multiplies the size of each measurement, which takes about 1.5 s on two slow cores")

var packages = []string{
	"celery==5.7.0", "packaging==26.4", "dramatiq==2.2.1", "taskiq==0.13.0", "taskiq-redis==1.2.4", "redis[hiredis]==8.2.1", "uvloop==0.24.0",
	"django==6.1.4", "opentelemetry-sdk==1.46.2", "opentelemetry-exporter-otlp-proto-http==1.46.2",
}

// server starts a system's server, and returns the environment variable with its address.
type server func(b *testing.B) (variable string, stop func())

// side is one measurement of a round.
type side struct {
	name     string
	server   server
	system   string // selects testdata/bench_SYSTEM.py
	workload string
	items    int
	flags    []string // for the worker
}

// ratio is the rate of one side, divided by that of the fastest of some others.
type ratio struct {
	of      string
	against []string
}

// compare runs one round per iteration. Each round measures every side in turn, on a server of its own.
func compare(b *testing.B, sides []side, ratios ...ratio) {
	b.Helper()
	rates := map[string][]float64{}
	for b.Loop() {
		for _, s := range sides {
			rates[s.name] = append(rates[s.name], s.measure(b))
		}
	}
	b.ReportMetric(0, "ns/op")
	for name, values := range rates {
		b.ReportMetric(harness.Median(values), name+"/s")
	}
	for _, r := range ratios {
		values := make([]float64, len(rates[r.of]))
		for round := range values {
			var fastest float64
			for _, name := range r.against {
				fastest = max(fastest, rates[name][round])
			}
			values[round] = rates[r.of][round] / fastest
		}
		b.Logf("%s against %s: %s", r.of, strings.Join(r.against, " or "), harness.Summarize(values))
	}
}

// against returns the ratio of one side to the fastest of the others.
func against(of string, others ...string) ratio { return ratio{of, others} }

// measure returns the side's items per second.
func (s *side) measure(b *testing.B) (rate float64) {
	b.Helper()
	items := strconv.Itoa(int(float64(s.items) * *scale))
	cmd := harness.PythonSDKWith(b, packages, slices.Concat([]string{"testdata/driver.py", s.system, s.workload, items}, s.flags)...)
	var log bytes.Buffer
	cmd.Env, cmd.Stderr = append(cmd.Env, "BENCH_DIR="+b.TempDir()), &log
	if s.server != nil {
		variable, stop := s.server(b)
		defer stop()
		cmd.Env = append(cmd.Env, variable)
	}
	out, err := cmd.Output()
	if err == nil {
		_, err = fmt.Sscan(string(out), &rate)
	}
	if err != nil {
		b.Fatalf("failed to measure %s: %v\n%s", s.name, err, &log)
	}
	return rate
}

func mesh(b *testing.B) (variable string, stop func()) {
	b.Helper()
	m := harness.Start(b, "--sync", "always")
	return "WAYBILL_NATS=" + m.URL, m.Kill
}

// distantMesh is a mesh at a round trip of 2 ms.
func distantMesh(b *testing.B) (variable string, stop func()) {
	b.Helper()
	m := harness.Start(b, "--sync", "always")
	proxy, err := delay.Start(b.Context(), m.URL, 2*time.Millisecond)
	if err != nil {
		b.Fatal(err)
	}
	return "WAYBILL_NATS=" + proxy.URL(), func() {
		proxy.Stop()
		m.Kill()
	}
}

// redis is a Redis server that fsyncs every write, as the mesh does.
func redis(b *testing.B) (variable string, stop func()) {
	b.Helper()
	r := live.StartRedis(b, "appendonly yes", "appendfsync always")
	if info := r.Command(b, "INFO", "persistence"); !strings.Contains(info, "aof_enabled:1") {
		b.Fatalf("got a Redis server without an append-only file, want aof_enabled:1:\n%s", info)
	}
	return "REDIS_URL=" + r.URL(), func() { r.Kill(b) }
}
