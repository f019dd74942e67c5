package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/natsauth"
)

const (
	shortRunsScenario    = "short-runs"
	unusedStagesScenario = "short-runs-unused"
	agedRunsScenario     = "short-runs-aged"
	// shortRunItems is the number of items that a run joins. With its input and its final stage, it has five messages.
	shortRunItems = 3
	// unusedStages is the number of stages that no run reaches in unusedStagesScenario.
	unusedStages = 5
	// agedTurns is how often the aged node and a fresh one each take the load.
	agedTurns = 7

	agedNodeRow  = "aged node"
	freshNodeRow = "fresh node"
	agedRatioRow = "ratio"
)

var (
	shortRunRows = []row{{"", "runs/s"}}
	agedRunRows  = []row{{agedNodeRow, "runs/s"}, {freshNodeRow, "runs/s"}, {agedRatioRow, ""}, {peakRow, "MiB"}}
)

type number struct{ N int }

// requestFlow is an application whose run splits its input into items and sums their results.
type requestFlow struct {
	app   *app.App
	split *app.Stage[number]
	total *app.JoinStage[struct{}, int, int]
}

// shortRuns measures the runs per second of smallWindow callers, which each start a run and wait for its result.
// The costs in the report are those of a whole run.
func shortRuns(ctx context.Context, m *measurement) ([]float64, error) {
	return newRequestFlow(m.server.url).measure(ctx, m)
}

// shortRunsWithUnusedStages is like shortRuns for an application that also has stages that no run reaches.
func shortRunsWithUnusedStages(ctx context.Context, m *measurement) ([]float64, error) {
	f := newRequestFlow(m.server.url)
	for i := range unusedStages {
		app.NewStage[number](f.app, fmt.Sprint("unused", i)).Work(func(context.Context, number) error { return nil })
	}
	return f.measure(ctx, m)
}

func (f *requestFlow) measure(ctx context.Context, m *measurement) (values []float64, err error) {
	err = f.serve(ctx, func(ctx context.Context, f *requestFlow) error {
		if _, err := f.runFor(ctx, m.settings.Warmup); err != nil {
			return err
		}
		took, err := m.timed(ctx, func() (int, error) { return f.runFor(ctx, m.settings.Publish) })
		values = []float64{float64(m.cost.Messages) / took.Seconds()}
		return err
	})
	return values, err
}

// agedRuns compares a node that retains many ended runs with a fresh one. The two take the load of shortRuns in turns,
// so that changes in the machine's speed affect both. The values are medians, and the costs are those of the last turn.
func agedRuns(ctx context.Context, m *measurement) ([]float64, error) {
	var aged, fresh, ratios []float64
	err := newRequestFlow(m.server.url).serve(ctx, func(ctx context.Context, f *requestFlow) error {
		if _, err := f.runWhile(ctx, func(started int) bool { return started < m.settings.AgedRuns }); err != nil {
			return err
		}
		for turn := range agedTurns {
			took, err := m.timed(ctx, func() (int, error) { return f.runFor(ctx, m.settings.Publish) })
			if err != nil {
				return err
			}
			freshRate, err := shortRunsOnFreshNode(ctx, m)
			if err != nil {
				return err
			}
			aged, fresh = append(aged, float64(m.cost.Messages)/took.Seconds()), append(fresh, freshRate)
			ratios = append(ratios, aged[turn]/freshRate)
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return []float64{median(aged), median(fresh), median(ratios), float64(m.cost.Server.PeakRSS >> 10)}, nil
}

// shortRunsOnFreshNode returns the rate of shortRuns on a new server of the system that m measures.
func shortRunsOnFreshNode(ctx context.Context, m *measurement) (float64, error) {
	fresh, err := startServer(ctx, m.system, filepath.Dir(m.server.dir))
	if err != nil {
		return 0, err
	}
	defer fresh.stop()
	values, err := shortRuns(ctx, &measurement{settings: m.settings, server: fresh})
	if err != nil {
		return 0, err
	}
	return values[0], nil
}

func newRequestFlow(url string) *requestFlow {
	a := app.New("flow")
	a.Address, a.Auth = url, &natsauth.Options{}
	a.Logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	f := &requestFlow{app: a, split: app.NewStage[number](a, "split"), total: app.NewJoinStage[struct{}, int, int](a, "total")}
	item := app.NewResultStage[number, int](a, "item")
	f.split.Work(func(ctx context.Context, in number) error {
		for i := range in.N {
			if err := item.Emit(ctx, number{i + 1}); err != nil {
				return err
			}
		}
		return nil
	}, app.Concurrency(smallWindow))
	item.Work(func(_ context.Context, in number) (int, error) { return in.N, nil }, app.Concurrency(smallWindow))
	f.total.Work(func(ctx context.Context, _ struct{}, results app.Results[int]) (sum int, _ error) {
		for n := range results.All(ctx) { // an error also fails the message
			sum += n
		}
		return sum, nil
	}, app.Concurrency(smallWindow))
	return f
}

// serve runs the flow's worker, and calls load once it is ready.
func (f *requestFlow) serve(ctx context.Context, load func(context.Context, *requestFlow) error) error {
	running, stop := context.WithCancel(ctx)
	defer stop()
	ready := make(chan struct{})
	var worker errgroup.Group
	worker.Go(func() error {
		defer stop()
		return f.app.Run(running, app.WithoutSignals(), app.OnReady(func() { close(ready) }))
	})
	select {
	case <-ready:
	case <-running.Done():
	}
	err := load(running, f)
	stop()
	return errors.Join(worker.Wait(), err, f.app.Close(context.WithoutCancel(ctx)))
}

// runFor starts runs for the duration d, and returns their number once all have ended.
func (f *requestFlow) runFor(ctx context.Context, d time.Duration) (int, error) {
	began := time.Now()
	return f.runWhile(ctx, func(started int) bool { return started == 0 || time.Since(began) < d })
}

// runWhile starts runs from smallWindow callers while more returns true, and returns their number once all have ended.
func (f *requestFlow) runWhile(ctx context.Context, more func(started int) bool) (int, error) {
	var started atomic.Int64
	callers, ctx := errgroup.WithContext(ctx)
	for range smallWindow {
		callers.Go(func() (err error) {
			for err == nil && more(int(started.Load())) {
				started.Add(1)
				err = f.run(ctx)
			}
			return err
		})
	}
	err := callers.Wait()
	return int(started.Load()), err
}

// run starts one run, waits for its result and checks it.
func (f *requestFlow) run(ctx context.Context) error {
	run, err := f.total.StartAfter(ctx, struct{}{}, []app.Input{f.split.Input(number{shortRunItems})})
	if err != nil {
		return err
	}
	const want = shortRunItems * (shortRunItems + 1) / 2
	sum, err := run.Result(ctx)
	if err == nil && sum != want {
		return fmt.Errorf("the run %s returned %d, want %d", run.ID, sum, want)
	}
	return err
}
