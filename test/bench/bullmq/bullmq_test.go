//go:build integration

// Package bullmq_test compares waybill-worker with BullMQ on Redis. Run it with `make bench-bullmq`.
package bullmq_test

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"testing"

	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

var messages = flag.Int("messages", 20_000, "number of jobs in each measurement; the pipeline has a third as many items")

func TestMain(m *testing.M) { harness.Main(m) }

// scenario is the value of the variable SCENARIO for testdata/bench.ts.
type scenario struct {
	Workload    string `json:"workload"`  // "jobs" or "pipeline"
	Isolation   string `json:"isolation"` // "process" or "none"
	Concurrency int    `json:"concurrency"`
	Messages    int    `json:"messages"`
	Redis       string `json:"redis,omitempty"` // selects BullMQ
	HTTP        string `json:"http,omitempty"`  // of the mesh
}

// BenchmarkBullMQ runs one round per iteration. Each round measures both systems, whose servers fsync every enqueue.
func BenchmarkBullMQ(b *testing.B) {
	program := harness.TypeScript(b, "testdata/bench.ts", "bullmq@6.9.14", "ioredis@6.2.0")
	for _, s := range []scenario{
		{Workload: "jobs", Isolation: "process", Concurrency: 8},
		{Workload: "jobs", Isolation: "none", Concurrency: 100},
		{Workload: "pipeline", Isolation: "process", Concurrency: 8},
		{Workload: "pipeline", Isolation: "none", Concurrency: 100},
	} {
		s.Messages = *messages
		b.Run(s.Workload+"/"+s.Isolation, func(b *testing.B) {
			var ours, theirs, ratios []float64
			for b.Loop() {
				waybill, bull := measureWaybill(b, program, s), measureBullMQ(b, program, s)
				ours, theirs, ratios = append(ours, waybill), append(theirs, bull), append(ratios, waybill/bull)
			}
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(harness.Median(ours), "waybill/s")
			b.ReportMetric(harness.Median(theirs), "bullmq/s")
			b.ReportMetric(harness.Median(ratios), "ratio")
			b.Log("ratio", harness.Summarize(ratios))
		})
	}
}

func measureWaybill(b *testing.B, program string, s scenario) float64 {
	m := harness.Start(b, "--sync", "always")
	defer m.Process().Kill()
	s.HTTP = m.HTTP
	command := filepath.Join(filepath.Dir(program), "..", "src", "worker-command.js")
	worker := []string{command, program, "--concurrency", strconv.Itoa(s.Concurrency)}
	if s.Isolation == "none" {
		worker = append(worker, "--in-process")
	}
	return measure(b, program, s, worker, "WAYBILL_NATS="+m.URL)
}

func measureBullMQ(b *testing.B, program string, s scenario) float64 {
	s.Redis = live.StartRedis(b, "appendonly yes", "appendfsync always").URL()
	return measure(b, program, s, []string{program, "work"})
}

// measure starts Node.js with the arguments in worker, and returns the rate that the producer prints.
func measure(b *testing.B, program string, s scenario, worker []string, env ...string) (rate float64) {
	encoded, err := json.Marshal(s)
	if err != nil {
		b.Fatal(err)
	}
	node := func(args ...string) *exec.Cmd {
		cmd := exec.Command("node", args...)
		cmd.Env = slices.Concat(os.Environ(), env, []string{"SCENARIO=" + string(encoded)})
		return cmd
	}
	p := harness.Program(b, "worker", node(worker...))
	p.AwaitOutput(regexp.MustCompile("worker is ready"))
	producer := node(program, "produce")
	producer.Stderr = os.Stderr
	out, err := producer.Output()
	if err == nil {
		_, err = fmt.Sscan(string(out), &rate)
	}
	if err != nil {
		b.Fatalf("failed to measure %+v: %v\n%s", s, err, p.Output())
	}
	p.Terminate()
	p.Exit(harness.Timeout)
	return rate
}
