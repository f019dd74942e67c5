//go:build integration

package chaos_test

import (
	"context"
	"log/slog"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

const tenantLimit = 2

type turn struct {
	Tenant string `json:"tenant"`
	Run    int    `json:"run"`
}

// tenants records the handlers of a stage whose group_concurrency is tenantLimit.
type tenants struct {
	t       *testing.T
	url     string
	release chan struct{} // the handlers of the tenant "slow" wait until it is closed

	mu      sync.Mutex
	running map[string]int
	turns   map[int]int // by run
}

func (ts *tenants) newApp() (*app.App, *app.Stage[turn]) {
	support := app.New("support")
	support.Address, support.Logger = ts.url, slog.New(slog.DiscardHandler)
	ts.t.Cleanup(func() { support.Close(context.Background()) })
	return support, app.NewStage[turn](support, "answer", client.Concurrent(), client.GroupField("tenant"), client.GroupConcurrency(tenantLimit))
}

// deploy starts a worker, and returns a function that drains it.
func (ts *tenants) deploy() (stop func()) {
	support, answer := ts.newApp()
	answer.Work(ts.answer, app.Concurrency(50))
	ctx, cancel := context.WithCancel(ts.t.Context())
	ready, stopped := make(chan struct{}), make(chan error, 1)
	go func() { stopped <- support.Run(ctx, app.WithoutSignals(), app.OnReady(func() { close(ready) })) }()
	stop = sync.OnceFunc(func() {
		cancel()
		<-stopped
	})
	ts.t.Cleanup(stop)
	harness.Receive(ts.t, "the worker's start", ready)
	return stop
}

func (ts *tenants) answer(ctx context.Context, t turn) error {
	ts.mu.Lock()
	ts.turns[t.Run]++
	ts.running[t.Tenant]++
	if ts.running[t.Tenant] > tenantLimit {
		ts.t.Errorf("tenant %s: got %d handlers, want at most %d", t.Tenant, ts.running[t.Tenant], tenantLimit)
	}
	ts.mu.Unlock()
	release, finished := ts.release, time.After(20*time.Millisecond)
	if t.Tenant == "slow" {
		finished = nil
	} else {
		release = nil
	}
	select {
	case <-release:
	case <-finished:
	case <-ctx.Done():
	}
	ts.mu.Lock()
	defer ts.mu.Unlock()
	ts.running[t.Tenant]--
	return ctx.Err()
}

func (ts *tenants) turnCount() int {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	return len(ts.turns)
}

func (ts *tenants) awaitTurns(n int) {
	ts.t.Helper()
	harness.AwaitWithin(ts.t, 3*harness.Timeout, strconv.Itoa(n)+" turns", func() bool { return ts.turnCount() >= n })
}

// Each router is killed once, so the issuer and the holders of the slow tenant's permits all fail over while its two handlers run.
func TestStageLimit_HoldsAcrossRunsThroughRedeploymentAndFailovers(t *testing.T) {
	t.Parallel()
	const runs, slowRuns = 20_000, 20
	m := harness.StartSeparate(t, map[string]int{"router": 3})
	ts := &tenants{t: t, url: m.URL, release: make(chan struct{}), running: map[string]int{}, turns: map[int]int{}}
	_, answer := ts.newApp()
	start := func(from, to int, tenantOf func(run int) string) {
		var starts errgroup.Group
		starts.SetLimit(32)
		for run := from; run < to; run++ {
			starts.Go(func() error {
				_, err := answer.Start(t.Context(), turn{tenantOf(run), run}, app.ExecutionID("chat-"+strconv.Itoa(run)))
				return err
			})
		}
		if err := starts.Wait(); err != nil {
			t.Fatal(err)
		}
	}
	began := time.Now()
	start(0, runs, func(run int) string { return strconv.Itoa(run % 50) })
	t.Logf("started %d runs after %v", runs, time.Since(began))
	stopOld := ts.deploy()
	ts.awaitTurns(runs / 10)
	ts.deploy()
	stopOld()

	start(runs, runs+slowRuns, func(int) string { return "slow" })
	harness.Await(t, "runs that wait for the slow tenant's limit", func() bool {
		waiting := 0
		for run := runs; run < runs+slowRuns; run++ {
			status, err := answer.Execution("chat-" + strconv.Itoa(run)).Status(t.Context())
			if err == nil && slices.Equal(status.WaitsFor, []protocol.WaitReason{protocol.WaitConcurrency}) {
				waiting++
			}
		}
		return waiting == slowRuns-tenantLimit
	})
	c := m.Connect()
	for _, name := range []string{"router-1", "router-2", "router-3"} {
		t.Logf("killing %s after %v and %d turns", name, time.Since(began), ts.turnCount())
		m.Instance(name).Kill()
		awaitAllShards(t, c)
		m.Instance(name).Start()
		m.AwaitReady()
	}
	ts.awaitTurns(runs + tenantLimit)
	close(ts.release)
	ts.awaitTurns(runs + slowRuns)
	t.Logf("all turns had begun after %v", time.Since(began))
	ts.mu.Lock()
	defer ts.mu.Unlock()
	for run, n := range ts.turns {
		if n != 1 {
			t.Errorf("run %d: got %d turns, want 1", run, n)
		}
	}
}
