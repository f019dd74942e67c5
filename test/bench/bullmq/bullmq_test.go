//go:build integration

// Package bullmq_test compares the TypeScript SDK with BullMQ on Redis. Run it with `make bench-bullmq`.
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
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

var duration = flag.Duration("for", 1500*time.Millisecond, "approximate duration of each measurement")

func TestMain(m *testing.M) { harness.Main(m) }

// system is one side of a comparison.
type system struct {
	name        string
	isPeer      bool
	isolation   string // of the handlers: "process" or "none"; empty if no worker runs
	concurrency int    // 0 selects the default
}

// scenario is the value of the variable SCENARIO for testdata/bench.ts.
type scenario struct {
	Workload    string `json:"workload"`
	IsPeer      bool   `json:"isPeer"`
	Isolation   string `json:"isolation"`
	Concurrency int    `json:"concurrency"`
	DurationMS  int64  `json:"durationMs"`
	Server      string `json:"server"` // the URL of Redis, or of the mesh's HTTP API
}

// BenchmarkBullMQ runs one round per iteration. Each round measures every system, whose server fsyncs every enqueue.
func BenchmarkBullMQ(b *testing.B) {
	program := harness.TypeScript(b, "testdata/bench.ts", "bullmq@6.9.14", "ioredis@6.2.0")
	workers := []system{
		{name: "bullmq", isPeer: true, isolation: "none", concurrency: 100},
		{name: "waybill", isolation: "process"},
		{name: "in-process", isolation: "none", concurrency: 100},
	}
	processes := []system{
		{name: "bullmq", isPeer: true, isolation: "process", concurrency: 8},
		{name: "waybill", isolation: "process", concurrency: 8},
	}
	producers := []system{{name: "bullmq", isPeer: true}, {name: "waybill"}}
	for _, row := range []struct {
		name, workload string
		systems        []system
	}{
		{"jobs", "jobs", workers},
		{"awaits", "awaits", workers},
		{"fan-out", "fan-out", workers},
		{"results", "results", workers},
		{"enqueue", "enqueue", producers},
		{"enqueue-64k", "enqueue-64k", producers},
		{"codec", "codec", []system{{name: "json", isPeer: true}, {name: "waybill"}}},
		{"pipeline", "pipeline", workers},
		{"jobs-8-processes", "jobs", processes},
		{"pipeline-8-processes", "pipeline", processes},
	} {
		b.Run(row.name, func(b *testing.B) { compare(b, program, row.workload, row.systems) })
	}
}

// compare reports the rate of each system, and its ratio to that of the first.
func compare(b *testing.B, program, workload string, systems []system) {
	measures := make([]func() float64, len(systems))
	for i, s := range systems {
		measures[i] = s.start(b, program, workload)
	}
	rates := make([][]float64, len(systems))
	for round := 0; b.Loop(); round++ {
		for turn := range systems {
			i := (round + turn) % len(systems) // each round starts with another system
			rates[i] = append(rates[i], measures[i]())
		}
	}
	b.ReportMetric(0, "ns/op")
	for i, s := range systems {
		b.ReportMetric(harness.Median(rates[i]), s.name+"/s")
		if s.isPeer {
			continue
		}
		ratios := slices.Clone(rates[i])
		for round, peer := range rates[0] {
			ratios[round] /= peer
		}
		b.ReportMetric(harness.Median(ratios), s.name+"-ratio")
		b.Log(s.name, "ratio", harness.Summarize(ratios))
	}
}

// start starts the system's server, worker and producer, and warms them up. They are idle between the calls of measure.
func (s system) start(b *testing.B, program, workload string) (measure func() float64) {
	c := scenario{Workload: workload, IsPeer: s.isPeer, Isolation: s.isolation, Concurrency: s.concurrency, DurationMS: duration.Milliseconds()}
	env := os.Environ()
	switch {
	case workload == "codec": // needs no server
	case s.isPeer:
		c.Server = startRedis(b)
	default:
		m := harness.StartWithEnv(b, []string{harness.DefaultShards}, "--sync", "always")
		c.Server, env = m.HTTP, append(env, "WAYBILL_NATS="+m.URL)
	}
	encoded, err := json.Marshal(c)
	if err != nil {
		b.Fatal(err)
	}
	env = append(env, "SCENARIO="+string(encoded))
	if s.isolation != "" {
		worker := exec.Command("node", s.workerArgs(program)...)
		worker.Env = env
		p := harness.Program(b, "worker", worker)
		p.AwaitOutput(regexp.MustCompile("worker is ready"))
		b.Cleanup(func() {
			p.Terminate()
			p.Exit(harness.Timeout)
		})
	}
	return startProducer(b, program, env)
}

// startRedis returns the URL of a server that fsyncs every write.
func startRedis(b *testing.B) string {
	redis := live.StartRedis(b, "appendonly yes", "appendfsync always")
	if info := redis.Command(b, "INFO", "persistence"); !strings.Contains(info, "aof_enabled:1") {
		b.Fatalf("Redis has no append-only file, so it would not fsync:\n%s", info)
	}
	return redis.URL()
}

func (s system) workerArgs(program string) []string {
	if s.isPeer {
		return []string{program, "work"}
	}
	args := []string{filepath.Join(filepath.Dir(program), "..", "src", "worker-command.js"), program}
	if s.concurrency > 0 {
		args = append(args, "--concurrency", strconv.Itoa(s.concurrency))
	}
	if s.isolation == "none" {
		args = append(args, "--in-process")
	}
	return args
}

// startProducer starts a program that answers each line with a rate. Its first measurement is the warm-up.
func startProducer(b *testing.B, program string, env []string) (measure func() float64) {
	producer := exec.CommandContext(b.Context(), "node", program, "produce")
	producer.Env, producer.Stderr = env, os.Stderr
	requests, err := producer.StdinPipe()
	if err != nil {
		b.Fatal(err)
	}
	rates, err := producer.StdoutPipe()
	if err == nil {
		err = producer.Start()
	}
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = producer.Wait() }) // the context has killed it
	measure = func() (rate float64) {
		_, err := fmt.Fprintln(requests)
		if err == nil {
			_, err = fmt.Fscanln(rates, &rate)
		}
		if err != nil {
			b.Fatalf("failed to read a rate from the producer: %v", err)
		}
		return rate
	}
	measure()
	return measure
}
