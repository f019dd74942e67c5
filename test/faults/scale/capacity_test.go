//go:build integration

package scale_test

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/brokers/live"
	"github.com/waybill-mq/waybill/test/harness"
)

// fleet is three secured nodes. Its only user has a share of 7/8 of a storage quota of 32 MiB.
type fleet struct {
	mesh  *harness.Mesh
	login natsauth.Options
}

func startFleet(t *testing.T, env ...string) *fleet {
	nodes, admin := startSecuredNodes(t, t.TempDir(), append(env, "GOMEMLIMIT=256MiB", "WAYBILL_LIMITS_STORAGE_BYTES=96MiB")...)
	return &fleet{nodes.Mesh, admin}
}

// startSecuredNodes starts three nodes whose configuration and keys are in dir. It returns the login of their administrator.
func startSecuredNodes(t *testing.T, dir string, env ...string) (*harness.Nodes, natsauth.Options) {
	if r := harness.Current.Run(t, "", "init", "--dir", dir); r.Code != 0 {
		t.Fatalf("init: got %+v, want success", r)
	}
	login := func(user string) natsauth.Options {
		return natsauth.Options{NKey: filepath.Join(dir, user+".nk"), CA: filepath.Join(dir, "ca.pem")}
	}
	nodes := harness.StartNodes(t, harness.NodeOptions{Secured: true, Args: []string{"--config", filepath.Join(dir, "waybill.yaml")}, Configure: func(n *harness.Node) {
		n.Env = slices.Concat(n.Env, env)
	}})
	nodes.LogIn(harness.Logins{Service: login("service"), Admin: login("admin")})
	return nodes, login("admin")
}

// ofShare returns a fan whose results take a percentage of the user's share.
func ofShare(percent int) fan {
	const share, resultSize = 28 * mebibyte, 20_000
	return fan{Items: share * percent / 100 / resultSize, ResultSize: resultSize}
}

func (f *fleet) application(t *testing.T, name string) *workloads {
	return newWorkloadsOn(t, f.mesh, name, &f.login)
}

// The cases share a fleet, and each ends its runs.
func TestCapacity_HoldsOnThreeSecuredNodes(t *testing.T) {
	for broker, env := range map[string]func(*testing.T) []string{
		"builtin": func(*testing.T) []string { return nil },
		"RabbitMQ": func(t *testing.T) []string {
			return []string{"WAYBILL_ADAPTER_NAME=rabbitmq", "WAYBILL_ADAPTER_CONFIG_AMQP_URL=" + live.StartRabbitMQ(t).VirtualHost(t)}
		},
	} {
		t.Run(broker, func(t *testing.T) {
			f := startFleet(t, env(t)...)
			t.Run("older runs finish first", f.testOrder)
			t.Run("failed runs leave room", f.testFailedRuns)
			t.Run("signals release a full room", f.testSignals)
			t.Run("repeated start runs once", f.testRepeatedStart)
		})
	}
}

func (f *fleet) testOrder(t *testing.T) {
	const runs, items = 300, 20
	w := f.application(t, "order")
	step := app.NewResultStage[indexed, string](w.app, "step")
	var mu sync.Mutex
	var calls int
	lastCalls := make([]int, runs)
	step.Work(func(_ context.Context, run indexed) (string, error) {
		harness.Wait(t, 20*time.Millisecond)
		mu.Lock()
		defer mu.Unlock()
		calls++
		lastCalls[run.N] = calls
		return "done", nil
	}, app.Concurrency(4))
	var started []*app.Execution[int]
	for i := range runs {
		started = append(started, must(w.count.StartAfter(w.ctx, indexed{}, slices.Repeat([]app.Input{step.Input(indexed{N: i})}, items)))(t))
	}
	w.serve()
	w.wantResults(items, started...)
	mu.Lock()
	defer mu.Unlock()
	if half := slices.Sorted(slices.Values(lastCalls))[runs/2-1]; half > calls*65/100 {
		t.Errorf("got half of the runs after %d of %d handler calls, want at most 65%%", half, calls)
	}
}

func (f *fleet) testFailedRuns(t *testing.T) {
	failing, other := f.application(t, "reports"), f.application(t, "shop")
	failing.serve()
	other.serve()
	var failed []*app.Execution[int]
	for range 10 {
		run := must(failing.count.StartAfter(failing.ctx, indexed{}, append(failing.splits(1, ofShare(8)), failing.work.Input(fan{IsRejected: true}))))(t)
		if s, _ := run.Wait(failing.ctx); s.Reason != protocol.EndFailedItems {
			t.Fatalf("got %+v, want a run with a failed item", s)
		}
		failed = append(failed, run)
	}
	other.wantResults(ofShare(8).Items, other.start(1, 1, ofShare(8))...)
	for _, run := range failed {
		must(0, run.Cancel(failing.ctx))(t)
	}
}

func (f *fleet) testSignals(t *testing.T) {
	w := f.application(t, "approvals")
	ask := app.NewStage[indexed](w.app, "ask")
	ask.Work(func(ctx context.Context, _ indexed) error {
		return w.work.EmitOn(ctx, client.Signal{Name: "approval"}, fan{})
	})
	w.serve()
	var started []*app.Execution[int]
	for isFull := false; !isFull; {
		if len(started) == 30 {
			t.Fatal("got 30 runs of 6% each, want a full room")
		}
		run, err := w.count.StartAfter(w.ctx, indexed{}, append(w.splits(1, ofShare(6)), ask.Input(indexed{})))
		if protocol.CodeOf(err) == protocol.CodeQuotaExceeded {
			break
		}
		started = append(started, must(run, err)(t))
		harness.Await(t, "the run waits", func() bool {
			s := must(run.Status(w.ctx))(t)
			isFull = slices.Contains(s.WaitsFor, protocol.WaitRoom)
			return isFull || s.Pending() == 0 && len(s.Signals) > 0
		})
	}
	for i := range 40 {
		must(0, started[0].Signal(w.ctx, fmt.Sprint("early-", i), strings.Repeat("x", 4000)))(t)
	}
	for _, run := range started {
		must(0, run.Signal(w.ctx, "approval", true))(t)
	}
	w.wantResults(ofShare(6).Items+1, started...)
}

// The inputs of the runs exceed the room for recent runs, so the older ones move to disk.
func (f *fleet) testRepeatedStart(t *testing.T) {
	const orders = 300
	w := f.application(t, "till")
	w.serve()
	for range 2 {
		var group errgroup.Group
		group.SetLimit(8)
		for i := range orders {
			group.Go(func() error {
				order := indexed{N: i, Text: strings.Repeat("x", 15_000)}
				run, err := w.count.StartAfter(w.ctx, order, []app.Input{w.work.Input(fan{})}, app.ExecutionID(fmt.Sprint("till-", i)))
				if err == nil {
					_, err = run.Result(w.ctx)
				}
				return err
			})
		}
		must(0, group.Wait())(t)
	}
	if got := w.done.Load(); got != orders {
		t.Errorf("got %d handler calls for %d orders that were started twice, want one for each", got, orders)
	}
}
