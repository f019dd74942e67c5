//go:build integration

// Package results_test measures the cost of keeping and looking up results. Run it with `make bench-results`.
package results_test

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

var manyResults = flag.Int("results", 1_000_000, "number of results in the large mesh")

const (
	fewResults  = 1000
	concurrency = 1024
	turns       = 10
	lookups     = 2000
	resultRoom  = 350 // bytes per result, which is enough for the first half of the run
)

var (
	input  = []byte(`"` + strings.Repeat("x", 126) + `"`)
	output = []byte(`{"status":"done","pages":1234}`)
)

func TestMain(m *testing.M) { harness.Main(m) }

// jobMesh is a mesh with one named queue and its worker.
type jobMesh struct {
	client    *client.Client
	publisher *client.Publisher
	running   sync.WaitGroup
	handles   []string
	took      time.Duration
}

func check(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

func start(b *testing.B, opts ...client.QueueOption) *jobMesh {
	mesh := harness.Start(b, "--shards", "1") // the default; a shard has only its share of the quotas
	m := &jobMesh{client: mesh.Connect()}
	_, err := m.client.Define(b.Context(), "jobs", append(opts, client.QueueConcurrency(concurrency))...)
	check(b, err)
	_, err = mesh.Connect().Handle(b.Context(), protocol.DefaultNamespace, "f", func(context.Context, []byte) ([]byte, error) {
		m.running.Done()
		return output, nil
	}, client.Concurrency(concurrency))
	check(b, err)
	m.publisher, err = m.client.NewPublisher(client.MaxPending(concurrency))
	check(b, err)
	return m
}

// run enqueues n jobs and waits until they were handled.
func (m *jobMesh) run(b *testing.B, n int) {
	began := time.Now()
	m.running.Add(n)
	for range n {
		check(b, m.publisher.PublishFunc(b.Context(), client.Message{To: client.Job("jobs", protocol.DefaultNamespace, "f"), Data: input}, func(r *client.Receipt, err error) {
			if err == nil { // Flush returns the error
				m.handles = append(m.handles, r.Handle)
			}
		}))
	}
	check(b, m.publisher.Flush(b.Context()))
	m.running.Wait()
	m.took += time.Since(began)
}

// lookUp returns the time that it takes to read a random result.
func (m *jobMesh) lookUp(b *testing.B) time.Duration {
	began := time.Now()
	s, err := m.client.MessageStatus(b.Context(), m.handles[rand.IntN(len(m.handles))])
	if err != nil || !bytes.Equal(s.Result, output) {
		b.Fatalf("got %+v, %v, want a result", s, err)
	}
	return time.Since(began)
}

// BenchmarkResults alternates between its meshes, so that the machine's load affects all alike.
func BenchmarkResults(b *testing.B) {
	keep := client.ResultTTL(time.Hour)
	plain, many, few := start(b), start(b, keep, client.ResultMaxBytes(int64(*manyResults)*resultRoom)), start(b, keep)
	few.run(b, fewResults)
	for range turns {
		plain.run(b, *manyResults/turns)
		many.run(b, *manyResults/turns)
	}
	report("throughput with results", plain.took.Seconds()/many.took.Seconds(),
		fmt.Sprintf("%.0f against %.0f jobs/s", float64(*manyResults)/many.took.Seconds(), float64(*manyResults)/plain.took.Seconds()))

	_, err := many.client.WaitMessage(b.Context(), many.handles[len(many.handles)-1])
	check(b, err)
	var times [2][]time.Duration
	for range lookups {
		times[0], times[1] = append(times[0], many.lookUp(b)), append(times[1], few.lookUp(b))
	}
	slices.Sort(times[0])
	slices.Sort(times[1])
	slow, fast := times[0][lookups/2], times[1][lookups/2]
	report(fmt.Sprintf("median lookup among %d results", *manyResults), slow.Seconds()/fast.Seconds(), fmt.Sprintf("%v against %v among %d", slow, fast, fewResults))

	plain.took, many.took = 0, 0
	for range turns { // the queue now reaches its byte limit, and each new result evicts one
		plain.run(b, *manyResults/turns)
		many.run(b, *manyResults/turns)
	}
	report("throughput with results, second half", plain.took.Seconds()/many.took.Seconds(),
		fmt.Sprintf("%.0f against %.0f jobs/s", float64(*manyResults)/many.took.Seconds(), float64(*manyResults)/plain.took.Seconds()))
}

func report(row string, ratio float64, details string) {
	fmt.Fprintf(os.Stdout, "%-40s %.2f (%s)\n", row, ratio, details)
}
