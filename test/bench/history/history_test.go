//go:build integration

// Package history_test measures listings, reads and failovers with many finished runs. Run it with `make bench-history`.
package history_test

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

var manyRuns = flag.Int("runs", 1_000_000, "number of finished runs in the larger mesh")

const (
	fewRuns       = 10_000
	concurrency   = 256
	samples       = 21
	failovers     = 5
	probes        = 32 // runs that are read during a failover; several are in the shards that move
	probeInterval = 100 * time.Millisecond
	readResults   = 50_000 // evenly spread over the larger mesh
	route         = "shop.charge"
)

func TestMain(m *testing.M) { harness.Main(m) }

func check(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

// shop is a mesh of separate services with two routers, whose runs return their input.
type shop struct {
	*harness.Separate

	b      *testing.B
	client *client.Client
	conn   *nats.Conn
	runs   int
	early  string // a cursor among the oldest runs
}

// newShop starts a mesh, and finishes a number of runs on it.
func newShop(b *testing.B, runs int) *shop {
	s := &shop{Separate: harness.StartSeparate(b, map[string]int{"router": 2}), b: b, runs: runs}
	s.client = s.Connect()
	var err error
	s.conn, err = nats.Connect(s.URL)
	check(b, err)
	b.Cleanup(s.conn.Close)
	_, err = s.client.WorkAll(b.Context(), route, func(_ context.Context, d *client.Delivery) error {
		d.SetResult(d.Data)
		return nil
	}, client.Concurrency(concurrency))
	check(b, err)
	s.fill()
	early, err := s.client.ExecutionStatus(b.Context(), runID(fewRuns/4))
	check(b, err)
	s.early = (&wire.ExecutionsRequest{Newest: true}).SortKey(early.Execution, early.StartedAt)
	return s
}

// runID returns ids whose order is unrelated to that of their starts, which is the worst case for a listing by id.
func runID(i int) string { return fmt.Sprintf("shop-%016x", uint64(i)*0x9e3779b97f4a7c15) }

func labelsOf(i int) map[string]string {
	return map[string]string{"tenant": strconv.Itoa(i % 50), "ticket": strconv.Itoa(i)}
}

// each calls f concurrently with the numbers below end, and returns the calls per second.
func (s *shop) each(end int, f func(i int) error) float64 {
	group, ctx := errgroup.WithContext(s.b.Context())
	var taken atomic.Int64
	began := time.Now()
	for range concurrency {
		group.Go(func() (err error) {
			for i := int(taken.Add(1)) - 1; i < end && err == nil && ctx.Err() == nil; i = int(taken.Add(1)) - 1 {
				err = f(i)
			}
			return err
		})
	}
	check(s.b, group.Wait())
	return float64(end) / time.Since(began).Seconds()
}

func (s *shop) checkResult(i int) error {
	got, err := s.client.WaitExecutionResult(s.b.Context(), runID(i))
	if err == nil && string(got) != strconv.Itoa(i) {
		err = fmt.Errorf("run %d: got the result %q", i, got)
	}
	return err
}

func (s *shop) fill() {
	rate := s.each(s.runs, func(i int) error {
		input := []client.Message{{To: client.Queue(runID(i), route), Data: []byte(strconv.Itoa(i))}}
		if _, err := s.client.StartExecution(s.b.Context(), runID(i), client.Start{Input: input, Labels: labelsOf(i), MinimalStatus: true}); err != nil {
			return err
		}
		return s.checkResult(i)
	})
	fmt.Fprintf(os.Stdout, "%d runs at %.0f runs/s; the history takes %.3f of a quota\n", s.runs, rate, s.Metric("waybill_history_quota_ratio"))
}

func (s *shop) page(q wire.ExecutionsRequest) time.Duration { return s.find(q, q.Limit) }

func (s *shop) find(q wire.ExecutionsRequest, want int) time.Duration {
	began := time.Now()
	page, err := admin.Executions(s.b.Context(), s.conn, q)
	check(s.b, err)
	if len(page.Executions) != want {
		s.b.Fatalf("got %d runs, want %d", len(page.Executions), want)
	}
	return time.Since(began)
}

func (s *shop) read() time.Duration {
	began := time.Now()
	check(s.b, s.checkResult(rand.IntN(s.runs)))
	return time.Since(began)
}

// longestRead returns the longest time that reading a result takes during a change of the routers.
func (s *shop) longestRead(change func()) time.Duration {
	var readers errgroup.Group
	var isDone atomic.Bool
	longest := make([]time.Duration, probes)
	stagger := time.NewTicker(probeInterval / probes)
	defer stagger.Stop()
	for i := range probes {
		readers.Go(func() error {
			ticker := time.NewTicker(probeInterval)
			defer ticker.Stop()
			for isLast := false; !isLast; <-ticker.C {
				isLast = isDone.Load()
				began := time.Now()
				if err := s.checkResult(i); err != nil {
					return err
				}
				longest[i] = max(longest[i], time.Since(began))
			}
			return nil
		})
		<-stagger.C
	}
	change()
	isDone.Store(true)
	check(s.b, readers.Wait())
	return slices.Max(longest)
}

// restart ends a router and starts it again, and returns the longest read during each step.
func (s *shop) restart(end func(*harness.Instance)) (leaving, joining time.Duration) {
	router := s.Instance("router-1")
	return s.longestRead(func() { end(router) }), s.longestRead(func() {
		router.Start()
		s.AwaitReady()
		s.awaitBalance()
	})
}

func (s *shop) awaitBalance() {
	harness.Await(s.b, "the routers share the shards equally", func() bool {
		pages, err := meshtest.Gather[wire.QueuesPage](s.b.Context(), s.conn, wire.OpQueues.Subject, wire.QueuesRequest{}, 200*time.Millisecond)
		return err == nil && len(pages) == 2 && 2*len(pages[0].Shards) == pages[0].Total && len(pages[1].Shards) == len(pages[0].Shards)
	})
}

var rows = []struct {
	name    string
	samples int
	measure func(*shop) time.Duration
}{
	{"newest 100 runs", samples, func(s *shop) time.Duration { return s.page(wire.ExecutionsRequest{Newest: true, Limit: 100}) }},
	{"100 old runs, by start", samples, func(s *shop) time.Duration {
		return s.page(wire.ExecutionsRequest{Newest: true, After: s.early, Limit: 100})
	}},
	{"100 runs by id", samples, func(s *shop) time.Duration { return s.page(wire.ExecutionsRequest{After: "shop-8", Limit: 100}) }},
	{"a run, by its label", samples, func(s *shop) time.Duration {
		return s.find(wire.ExecutionsRequest{Newest: true, Labels: labelsOf(rand.IntN(s.runs)), Limit: 100}, 1)
	}},
	{"100 runs of a tenant", samples, func(s *shop) time.Duration {
		return s.page(wire.ExecutionsRequest{Newest: true, Labels: map[string]string{"tenant": "7"}, Limit: 100})
	}},
	{"a random result", 10 * samples, (*shop).read},
	{"failover after SIGTERM", failovers, func(s *shop) time.Duration {
		leaving, _ := s.restart((*harness.Instance).End)
		return leaving
	}},
	{"a second router joins", failovers, func(s *shop) time.Duration {
		_, joining := s.restart((*harness.Instance).End)
		return joining
	}},
	{"failover after SIGKILL", failovers, func(s *shop) time.Duration {
		leaving, _ := s.restart((*harness.Instance).Kill)
		return leaving
	}},
}

// BenchmarkHistory measures two meshes in turn.
func BenchmarkHistory(b *testing.B) {
	b.Setenv("GOMEMLIMIT", "716MiB")
	large := newShop(b, *manyRuns)
	small := newShop(b, fewRuns)
	large.awaitBalance()
	small.awaitBalance()
	out := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintf(out, "median\t%d runs\t%d runs\tratio\n", small.runs, large.runs)
	for _, r := range rows {
		var few, many []time.Duration
		for range r.samples {
			few, many = append(few, r.measure(small)), append(many, r.measure(large))
		}
		fmt.Fprintf(out, "%s\t%v\t%v\t%.2f\n", r.name, median(few), median(many), median(many).Seconds()/median(few).Seconds())
	}
	check(b, out.Flush())
	n := min(readResults, large.runs)
	rate := large.each(n, func(i int) error { return large.checkResult(i * large.runs / n) })
	fmt.Fprintf(os.Stdout, "read %d results at %.0f results/s\n", n, rate)
}

func median(times []time.Duration) time.Duration {
	return slices.Sorted(slices.Values(times))[len(times)/2].Round(time.Microsecond)
}
