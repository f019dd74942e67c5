//go:build integration

package scale_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// workloadTimeout limits one workload of up to a million messages.
const workloadTimeout = 10 * time.Minute

// fan describes a part of a run: Items messages, each with a result of ResultSize bytes.
type fan struct {
	Items      int  `json:"items"`
	ResultSize int  `json:"result_size"`
	Pages      int  `json:"pages"` // the further pages of a scan
	IsRejected bool `json:"rejected"`
}

type indexed struct {
	N    int    `json:"n"`
	Text string `json:"text,omitempty"`
}

// workloads is an application with pipelines of several shapes, on a node with quotas of 43 MiB of memory and 64 MiB of storage.
type workloads struct {
	*testing.T

	ctx  context.Context //nolint:containedctx // the test's deadline
	mesh *harness.Mesh
	app  *app.App

	split, scan *app.Stage[fan]
	work        *app.ResultStage[fan, string]
	count       *app.JoinStage[indexed, string, int]
	ended       *app.Job[app.RunEnd]

	isBroken atomic.Bool // work rejects its messages
	rejected atomic.Int64
	done     atomic.Int64
	ends     chan app.RunEnd
}

func newWorkloads(t *testing.T) *workloads {
	return newWorkloadsOn(t, harness.StartWithEnv(t, []string{"GOMEMLIMIT=128MiB", fmt.Sprint("WAYBILL_LIMITS_STORAGE_BYTES=", 192*mebibyte)}), "load", nil)
}

// newWorkloadsOn returns an application of any mesh. login is nil unless that is secured.
func newWorkloadsOn(t *testing.T, m *harness.Mesh, name string, login *natsauth.Options) *workloads {
	ctx, cancel := context.WithTimeout(t.Context(), workloadTimeout)
	t.Cleanup(cancel)
	w := &workloads{T: t, ctx: ctx, mesh: m, app: app.New(name), ends: make(chan app.RunEnd, 10_000)}
	w.app.Address, w.app.Auth, w.app.Logger = m.URL, login, slog.New(slog.DiscardHandler)
	w.split, w.scan = app.NewStage[fan](w.app, "split"), app.NewStage[fan](w.app, "scan")
	w.work, w.count = app.NewResultStage[fan, string](w.app, "work"), app.NewJoinStage[indexed, string, int](w.app, "count")
	w.ended = app.NewJob[app.RunEnd](w.app, "ended")
	w.split.Work(w.emitItems, app.Concurrency(4))
	w.scan.Work(func(ctx context.Context, f fan) error {
		f.Pages--
		if f.Pages <= 0 {
			return w.emitItems(ctx, f)
		}
		return errors.Join(w.emitItems(ctx, f), w.scan.Emit(ctx, f))
	})
	w.work.Work(func(_ context.Context, f fan) (string, error) {
		if w.isBroken.Load() || f.IsRejected {
			w.rejected.Add(1)
			return "", client.Reject(errHandler)
		}
		w.done.Add(1)
		return strings.Repeat("x", f.ResultSize), nil
	}, app.Concurrency(100))
	w.count.Work(func(_ context.Context, _ indexed, results app.Results[string]) (int, error) {
		return results.Count, nil
	})
	w.ended.Work(func(_ context.Context, end app.RunEnd) error { w.ends <- end; return nil })
	return w
}

func (w *workloads) emitItems(ctx context.Context, f fan) (err error) {
	for n := 0; n < f.Items && err == nil; n++ {
		err = w.work.Emit(ctx, fan{ResultSize: f.ResultSize})
	}
	return err
}

// serve runs the worker until the test ends. A bystander meanwhile publishes every 100 ms, and must never be refused.
func (w *workloads) serve() {
	ctx, cancel := context.WithCancel(w.ctx)
	ready, stopped, c := make(chan struct{}), make(chan error, 2), w.connect()
	harness.Work(w, c, "bystander", "job", func(context.Context, *client.Delivery) error { return nil })
	go func() {
		stopped <- w.app.Run(ctx, app.Concurrency(300), app.WithoutSignals(), app.OnReady(func() { close(ready) }))
	}()
	go func() { stopped <- publishSteadily(ctx, c) }()
	w.Cleanup(func() {
		cancel()
		if err := errors.Join(<-stopped, <-stopped, w.app.Close(context.Background())); err != nil {
			w.Error(err)
		}
	})
	harness.Receive(w, "the worker's start", ready)
}

func (w *workloads) connect() *client.Client {
	if w.app.Auth == nil {
		return w.mesh.Connect()
	}
	return w.mesh.Connect(client.Auth(*w.app.Auth))
}

func publishSteadily(ctx context.Context, c *client.Client) error {
	for mesh.Sleep(ctx, 100*time.Millisecond) {
		if _, err := c.Publish(context.WithoutCancel(ctx), client.Queue("bystander", "job"), nil); err != nil {
			return fmt.Errorf("the bystander's publish: %w", err)
		}
	}
	return nil
}

func (w *workloads) splits(n int, f fan) []app.Input {
	return slices.Repeat([]app.Input{w.split.Input(f)}, n)
}

// start starts runs that each split f a number of times, and then count the results.
func (w *workloads) start(runs, splits int, f fan) (started []*app.Execution[int]) {
	w.Helper()
	for range runs {
		started = append(started, must(w.count.StartAfter(w.ctx, indexed{}, w.splits(splits, f)))(w))
	}
	return started
}

func (w *workloads) wantResults(want int, runs ...*app.Execution[int]) {
	w.Helper()
	for _, run := range runs {
		if got, err := run.Result(w.ctx); got != want || err != nil {
			w.Fatalf("run %s: got %d and %v, want %d", run.ID, got, err, want)
		}
	}
}

// wantItems runs one execution without a final stage, which must succeed with this number of items.
func (w *workloads) wantItems(want int64, inputs ...app.Input) {
	w.Helper()
	s := must(must(w.app.Start(w.ctx, inputs))(w).Wait(w.ctx))(w)
	if got := w.done.Load(); s.State != protocol.ExecutionSucceeded || got != want {
		w.Errorf("got the state %s (%s) after %d items, want success after %d", s.State, s.Cause, got, want)
	}
}

// awaitEnds reads on_end jobs until n have this outcome. Only a success may follow a failure.
func (w *workloads) awaitEnds(n int, outcome protocol.ExecutionState) {
	w.Helper()
	for n > 0 {
		end := harness.ReceiveWithin(w, workloadTimeout, "an on_end job", w.ends)
		if end.Sequence > 1 && end.Outcome != protocol.ExecutionSucceeded {
			w.Fatalf("got %+v, want at most one failure per run", end)
		}
		if end.Outcome == outcome {
			n--
		}
	}
}

func must[T any](value T, err error) func(testing.TB) T {
	return func(t testing.TB) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return value
	}
}

func TestRuns_FanOutExceedsQuota(t *testing.T) {
	w := newWorkloads(t)
	w.serve()
	w.wantItems(1000*500, w.splits(1000, fan{Items: 500})...)
}

func TestRuns_PagedScanExceedsQuota(t *testing.T) {
	w, pages := newWorkloads(t), 1000
	w.serve()
	w.wantItems(int64(pages)*500, w.scan.Input(fan{Items: 500, Pages: pages}))
}

func TestRuns_CrawlerExceedsQuota(t *testing.T) {
	w, pages := newWorkloads(t), 8000
	fetch, parse := app.NewStage[indexed](w.app, "fetch"), app.NewStage[indexed](w.app, "parse")
	fetch.Work(func(ctx context.Context, page indexed) error {
		return parse.Emit(ctx, indexed{page.N, strings.Repeat("x", 40_000)})
	}, app.Concurrency(50))
	parse.Work(func(ctx context.Context, page indexed) error {
		err := w.emitItems(ctx, fan{Items: 10})
		for i := 1; i <= 30 && err == nil; i++ {
			link := (page.N*30 + i) % pages
			err = fetch.Emit(ctx, indexed{N: link}, client.OnceKey(strconv.Itoa(link)))
		}
		return err
	}, app.Concurrency(8))
	w.serve()
	w.wantItems(int64(pages)*10, fetch.Input(indexed{}, client.OnceKey("0")))
}

func TestRuns_RecursionExceedsQuota(t *testing.T) {
	w, depth := newWorkloads(t), 18
	node, sum := app.NewResultStage[indexed, int](w.app, "node"), app.NewJoinStage[indexed, int, int](w.app, "sum")
	node.Work(func(ctx context.Context, at indexed) (int, error) {
		if at.N == 0 {
			return 1, nil
		}
		return 0, sum.After(ctx, at, func(ctx context.Context) error {
			return errors.Join(node.Emit(ctx, indexed{N: at.N - 1}), node.Emit(ctx, indexed{N: at.N - 1}))
		})
	}, app.Concurrency(100))
	sum.Work(func(ctx context.Context, _ indexed, results app.Results[int]) (total int, _ error) {
		for n, err := range results.All(ctx) {
			if total += n; err != nil {
				return 0, err
			}
		}
		return total, nil
	}, app.Concurrency(100))
	w.serve()
	w.wantResults(1<<depth, must(sum.StartAfter(w.ctx, indexed{}, []app.Input{node.Input(indexed{N: depth})}))(w))
}

func TestRuns_ThatEachFitAllSucceed(t *testing.T) {
	for name, c := range map[string]struct {
		runs, splits int
		fan          fan
	}{
		"9 percent":  {20, 60, fan{Items: 500, ResultSize: 8}},
		"40 percent": {8, 27, fan{Items: 50, ResultSize: 20_000}},
		"2 percent":  {300, 13, fan{Items: 100, ResultSize: 1000}},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorkloads(t)
			w.serve()
			w.wantResults(c.splits*c.fan.Items, w.start(c.runs, c.splits, c.fan)...)
		})
	}
}

func TestRuns_PassSlowLargeRun(t *testing.T) {
	w, release := newWorkloads(t), make(chan struct{})
	slow := app.NewStage[indexed](w.app, "slow")
	slow.Work(func(ctx context.Context, _ indexed) error {
		select {
		case <-release:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	})
	w.serve()
	inputs := []app.Input{slow.Input(indexed{}), w.split.Input(fan{Items: 1000, ResultSize: 20_000})}
	large := must(w.count.StartAfter(w.ctx, indexed{}, inputs))(w)
	harness.Await(t, "the large run holds its results", func() bool { return w.done.Load() >= 1000 })
	w.wantResults(60*500, w.start(20, 60, fan{Items: 500, ResultSize: 8})...)
	close(release)
	w.wantResults(1000, large)
}

func TestRuns_OversizedRunFailsAlone(t *testing.T) {
	w, large := newWorkloads(t), fan{Items: 50, ResultSize: 20_000}
	w.serve()
	if s := must(w.start(1, 135, large)[0].Wait(w.ctx))(w); s.Reason != protocol.EndQuota {
		t.Errorf("got the state %s with the reason %q, want a failure with %q", s.State, s.Reason, protocol.EndQuota)
	}
	w.wantResults(3*50, w.start(1, 3, large)...)
}

// A run that waits for the room of the failed ones keeps running. No run fails a second time during the redrive.
func TestRuns_FailInOutageAndFinishAfterRedrive(t *testing.T) {
	for name, c := range map[string]struct{ runs, splits, failures int }{"one run": {1, 1000, 1}, "many runs": {100, 20, 75}} {
		t.Run(name, func(t *testing.T) {
			w := newWorkloads(t)
			w.isBroken.Store(true)
			w.serve()
			for range c.runs {
				must(w.app.Start(w.ctx, w.splits(c.splits, fan{Items: 500}), app.OnEnd(w.ended)))(w)
			}
			w.awaitEnds(c.failures, protocol.ExecutionFailed)
			w.isBroken.Store(false)
			harness.Await(t, "the rejected items are dead letters", func() bool {
				return w.mesh.StartTask(wire.TaskRedrive, wire.TaskStartRequest{All: true, DryRun: true}).Total == w.rejected.Load()
			})
			w.mesh.StartTask(wire.TaskRedrive, wire.TaskStartRequest{All: true})
			w.awaitEnds(c.runs, protocol.ExecutionSucceeded)
			if got, want := w.done.Load(), int64(c.runs*c.splits*500); got != want {
				t.Errorf("got %d finished items, want %d", got, want)
			}
		})
	}
}
