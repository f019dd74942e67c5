//go:build integration

package cluster_test

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

const (
	runsPerSecond = 4
	runTerms      = 4         // the messages in the join of a run
	termPadding   = 32 << 10  // in bytes, so that the load exceeds a slow link
	timedPadding  = 256 << 10 // in bytes, so that a returning node has a backlog to copy
	rateWindow    = 10 * time.Second
	timedDelay    = 30 * time.Second
	timedTTL      = 30 * 24 * time.Hour
)

// term is the argument of every stage.
type term struct {
	Value   int    `json:"value"`
	Padding string `json:"padding,omitempty"`
}

// runLoad starts runs with a join at a fixed rate, whether or not the earlier ones have completed. Every second, it also
// publishes a message with a delay, and one with a TTL that has no worker until finish.
type runLoad struct {
	t      testing.TB
	client *client.Client
	split  *app.ResultStage[term, int]
	total  *app.JoinStage[term, int, int]
	stop   context.CancelFunc

	mu      sync.Mutex
	runs    []offeredRun
	pending map[string]bool // the runs and timed messages that have not arrived
}

type offeredRun struct{ began, ended time.Time }

func startRuns(t testing.TB, nodes *harness.Nodes) *runLoad {
	t.Helper()
	offering, stop := context.WithCancel(t.Context())
	l := &runLoad{t: t, client: nodes.Connect(), stop: stop, pending: map[string]bool{}}
	l.work("delayed")
	sums := l.declare(nodes.URL)
	var tasks sync.WaitGroup
	t.Cleanup(func() {
		tasks.Wait()
		sums.Close(context.Background())
	})
	tasks.Go(func() {
		if err := sums.Run(t.Context(), app.Concurrency(256)); t.Context().Err() == nil {
			t.Errorf("the worker ended with %v, want it to outlast the faults", err)
		}
	})
	tasks.Go(func() {
		for tick := time.Tick(time.Second / runsPerSecond); offering.Err() == nil; <-tick {
			l.offer(&tasks)
		}
	})
	l.awaitProgress()
	return l
}

// declare returns an application whose run n adds up runTerms numbers. Each number has its own bit.
func (l *runLoad) declare(url string) *app.App {
	sums := app.New("sums")
	sums.Address, sums.Logger, sums.Options = url, slog.New(slog.NewTextHandler(l.t.Output(), nil)), []client.Option{client.DrainTimeout(0)}
	leaf, padding := app.NewResultStage[term, int](sums, "leaf"), strings.Repeat("x", termPadding)
	l.split, l.total = app.NewResultStage[term, int](sums, "split"), app.NewJoinStage[term, int, int](sums, "total")
	l.split.Work(func(ctx context.Context, run term) (_ int, err error) {
		for bit := range runTerms {
			err = errors.Join(err, leaf.Emit(ctx, term{1 << bit, padding}))
		}
		return run.Value << runTerms, err
	})
	leaf.Work(func(_ context.Context, in term) (int, error) { return in.Value, nil })
	l.total.Work(func(ctx context.Context, _ term, results app.Results[int]) (sum int, _ error) {
		for value, err := range results.All(ctx) {
			if err != nil {
				return 0, err
			}
			sum += value
		}
		return sum, nil
	})
	return sums
}

func (l *runLoad) offer(tasks *sync.WaitGroup) {
	l.mu.Lock()
	defer l.mu.Unlock()
	n, now := len(l.runs), time.Now()
	id := "run-" + strconv.Itoa(n)
	l.runs, l.pending[id] = append(l.runs, offeredRun{began: now}), true
	tasks.Go(func() { l.run(l.t.Context(), n, id) })
	if n%runsPerSecond != 0 {
		return
	}
	for route, option := range map[string]client.PublishOption{"delayed": client.Delay(timedDelay), "expiring": client.TTL(timedTTL)} {
		to, payload := client.Queue(harness.ExecutionInShard("timed", n/runsPerSecond), route), now.Format(time.RFC3339Nano)
		l.pending[route+" "+payload] = true
		tasks.Go(func() {
			retry(l.t.Context(), func() bool {
				_, err := l.client.Publish(l.t.Context(), to, []byte(payload+strings.Repeat(" ", timedPadding)), option)
				return err == nil
			})
		})
	}
}

// retry calls try once a second until it returns true or ctx ends.
func retry(ctx context.Context, try func() bool) {
	for !try() && mesh.Sleep(ctx, time.Second) {
		continue
	}
}

// run repeats only requests that an outage can fail, so that a confirmed run that is later missing fails the test.
func (l *runLoad) run(ctx context.Context, n int, id string) {
	retry(ctx, func() bool {
		_, err := l.total.StartAfter(ctx, term{}, []app.Input{l.split.Input(term{Value: n})}, app.ExecutionID(id))
		return err == nil
	})
	var got int
	var err error
	retry(ctx, func() bool {
		got, err = l.total.Execution(id).Result(ctx)
		return protocol.CodeOf(err) != protocol.CodeUnavailable && protocol.CodeOf(err) != protocol.CodeTimeout
	})
	if want := (n+1)<<runTerms - 1; ctx.Err() == nil && (got != want || err != nil) {
		l.t.Errorf("%s: got %d and %v, want %d", id, got, err, want)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.runs[n].ended = time.Now()
	delete(l.pending, id)
}

// work handles the timed messages of a route. The mesh time may differ from a correct clock by a second.
func (l *runLoad) work(route string) {
	_, err := l.client.WorkAll(l.t.Context(), route, func(_ context.Context, d *client.Delivery) error {
		payload := strings.TrimSpace(string(d.Data))
		published, err := time.Parse(time.RFC3339Nano, payload)
		if got := time.Since(published); route == "delayed" && got < timedDelay-time.Second {
			l.t.Errorf("got a delayed message after %v, want %v", got, timedDelay)
		}
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.pending, route+" "+payload)
		return err
	}, client.Concurrency(16))
	if err != nil {
		l.t.Fatal(err)
	}
}

// percent returns the share of the runs of the rateWindow after from that completed within limit each.
func (l *runLoad) percent(from time.Time, limit time.Duration) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	offered, completed := 0, 0
	for _, r := range l.runs {
		if !r.began.Before(from) && r.began.Sub(from) < rateWindow {
			offered++
			if !r.ended.IsZero() && r.ended.Sub(r.began) <= limit {
				completed++
			}
		}
	}
	return 100 * completed / max(offered, 1)
}

func (l *runLoad) awaitProgress() {
	l.t.Helper()
	from := time.Now()
	harness.Await(l.t, "20 new runs complete", func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return len(slices.DeleteFunc(slices.Clone(l.runs), func(r offeredRun) bool { return r.began.Before(from) || r.ended.IsZero() })) >= 20
	})
}

// finish stops the load, and fails the test unless every run completes and every timed message is delivered. It
// calls wait before each check.
func (l *runLoad) finish(wait func()) {
	l.t.Helper()
	l.stop()
	l.work("expiring")
	var missing []string
	defer func() {
		l.t.Logf("%d runs and timed messages are missing: %q", len(missing), missing[:min(len(missing), 10)])
	}()
	harness.Await(l.t, "every run and timed message has arrived", func() bool {
		wait()
		l.mu.Lock()
		defer l.mu.Unlock()
		missing = slices.Sorted(maps.Keys(l.pending))
		return len(missing) == 0
	})
}
