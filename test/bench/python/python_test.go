//go:build integration

// Package python_test compares the Python SDK with Dramatiq, taskiq, Celery and Pydantic, and each of its features with
// plain jobs. Run it with `make bench-python` and `make bench-celery`.
package python_test

import (
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// BenchmarkJobs measures how fast the default worker finishes a backlog of jobs or Django tasks.
func BenchmarkJobs(b *testing.B) {
	compare(b, []side{
		{"dramatiq", redis, "dramatiq", "jobs", 3000, nil},
		{"taskiq", redis, "taskiq", "jobs", 3000, nil},
		{"waybill", mesh, "waybill", "jobs", 12_000, nil},
		{"django", mesh, "django", "jobs", 9000, nil},
		{"results", mesh, "waybill", "results", 10_000, nil},
	}, against("waybill", "dramatiq", "taskiq"), against("django", "results"), against("django", "waybill"))
}

// BenchmarkQueueOptions measures jobs at a round trip of 2 ms.
func BenchmarkQueueOptions(b *testing.B) {
	compare(b, []side{
		{"plain", distantMesh, "waybill", "jobs", 6000, nil},
		{"priorities", distantMesh, "waybill", "priorities", 6000, nil},
		{"unique-keys", distantMesh, "waybill", "unique_keys", 6000, nil},
		{"rate-limit", distantMesh, "waybill", "rate_limit", 6000, nil},
	}, against("priorities", "plain"), against("unique-keys", "plain"), against("rate-limit", "plain"))
}

// BenchmarkTracing measures the jobs of an application with its own tracer provider, whose collector answers in 50 ms.
func BenchmarkTracing(b *testing.B) {
	collector := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body) // the exporter logs a failed request
		<-time.After(50 * time.Millisecond)
	}))
	defer collector.Close()
	b.Setenv("OTEL_EXPORTER_OTLP_ENDPOINT", collector.URL)
	compare(b, []side{
		{"default", mesh, "traced", "jobs", 3000, nil},
		{"in-process", mesh, "traced", "jobs", 3000, []string{"--in-process"}},
	}, against("default", "in-process"))
}

// BenchmarkEnqueue measures one caller that waits for each confirmation.
func BenchmarkEnqueue(b *testing.B) {
	b.Run("small", func(b *testing.B) {
		compare(b, []side{
			{"blocking", mesh, "waybill", "enqueue", 1200, nil},
			{"taskiq", redis, "taskiq", "enqueue_async", 1200, nil},
			{"awaited", mesh, "waybill", "enqueue_async", 1200, nil},
		}, against("blocking", "taskiq"), against("awaited", "taskiq"))
	})
	b.Run("64KiB", func(b *testing.B) {
		compare(b, []side{
			{"waybill", mesh, "waybill", "enqueue_records", 300, nil},
			{"dramatiq", redis, "dramatiq", "enqueue_records", 300, nil},
		}, against("waybill", "dramatiq"))
	})
}

// BenchmarkCodec measures encoding and decoding 64 KiB of typed records.
func BenchmarkCodec(b *testing.B) {
	for _, records := range []string{"dataclasses", "models", "orders"} {
		b.Run(records, func(b *testing.B) {
			compare(b, []side{
				{"waybill", nil, "codec", "waybill_" + records, 200, nil},
				{"pydantic", nil, "codec", "pydantic_" + records, 300, nil},
			}, against("waybill", "pydantic"))
		})
	}
}

// BenchmarkProcesses measures a fan-out through three empty stages.
func BenchmarkProcesses(b *testing.B) {
	compare(b, []side{
		{"default", mesh, "waybill", "fan_out", 2000, nil},
		{"in-process", mesh, "waybill", "fan_out", 2000, []string{"--in-process", "--concurrency=33"}},
	}, against("default", "in-process"))
}

// BenchmarkCelery measures jobs and a pipeline of three stages.
func BenchmarkCelery(b *testing.B) {
	for _, w := range []struct {
		name  string
		items int
	}{{"jobs", 10_000}, {"pipeline", 3333}} {
		b.Run(w.name, func(b *testing.B) {
			compare(b, []side{
				{"waybill", mesh, "waybill", w.name, w.items, nil},
				{"celery", redis, "celery", w.name, w.items, nil},
			}, against("waybill", "celery"))
		})
	}
}
