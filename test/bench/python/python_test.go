//go:build integration

// Package celery_test compares the Python worker command with Celery on Redis (`make bench-celery`), and with its own
// --in-process mode (`make bench-python`).
package celery_test

import (
	"bytes"
	"flag"
	"fmt"
	"strconv"
	"testing"

	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

var messages = flag.Int("messages", 10_000, "number of handler runs in each measurement")

func TestMain(m *testing.M) { harness.Main(m) }

// BenchmarkCelery runs one round per iteration. Each round measures both systems, whose servers fsync every write.
func BenchmarkCelery(b *testing.B) {
	for _, w := range []struct {
		name   string
		stages int
	}{{"jobs", 1}, {"pipeline", 3}} {
		b.Run(w.name, func(b *testing.B) {
			var ours, theirs, ratios []float64
			for b.Loop() {
				m := harness.Start(b, "--sync", "always")
				waybill := measure(b, "waybill", w.name, *messages/w.stages, "WAYBILL_NATS="+m.URL)
				m.Kill()
				redis := live.StartRedis(b, "appendonly yes", "appendfsync always")
				celery := measure(b, "celery", w.name, *messages/w.stages, "REDIS_URL="+redis.URL())
				ours, theirs, ratios = append(ours, waybill), append(theirs, celery), append(ratios, waybill/celery)
			}
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(harness.Median(ours), "waybill/s")
			b.ReportMetric(harness.Median(theirs), "celery/s")
			b.ReportMetric(harness.Median(ratios), "ratio")
			b.Log("ratio", harness.Summarize(ratios))
		})
	}
}

// BenchmarkProcesses runs one round per iteration. Each round measures a fan-out through three empty stages, with the
// default worker and with --in-process.
func BenchmarkProcesses(b *testing.B) {
	fanOut := func(workerFlags ...string) float64 {
		m := harness.Start(b, "--sync", "always")
		defer m.Kill()
		return measure(b, "waybill", "fan-out", *messages/3, "WAYBILL_NATS="+m.URL, workerFlags...)
	}
	var pooledRates, localRates, ratios []float64
	for b.Loop() {
		pooled, local := fanOut(), fanOut("--in-process", "--concurrency=33")
		pooledRates, localRates, ratios = append(pooledRates, pooled), append(localRates, local), append(ratios, pooled/local)
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(harness.Median(pooledRates), "default/s")
	b.ReportMetric(harness.Median(localRates), "in-process/s")
	b.ReportMetric(harness.Median(ratios), "ratio")
	b.Log("ratio", harness.Summarize(ratios))
}

// measure returns the items per second with which a system's worker finishes a backlog.
func measure(b *testing.B, system, workload string, items int, server string, workerFlags ...string) (rate float64) {
	var log bytes.Buffer
	cmd := harness.PythonSDKWith(b, []string{"celery[redis]==5.7.0"}, "testdata/driver.py", system, workload, strconv.Itoa(items))
	cmd.Args = append(cmd.Args, workerFlags...)
	cmd.Env, cmd.Stderr = append(cmd.Env, server, "BENCH_DIR="+b.TempDir()), &log
	out, err := cmd.Output()
	if err == nil {
		_, err = fmt.Sscan(string(out), &rate)
	}
	if err != nil {
		b.Fatalf("failed to measure %s on %s: %v\n%s", workload, system, err, &log)
	}
	return rate
}
