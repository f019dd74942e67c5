//go:build integration

package scale_test

import (
	"context"
	"log/slog"
	"strconv"
	"sync/atomic"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/test/harness"
)

// approvals is an application whose runs each wait for one signal, on a node in a container of 1 GiB.
type approvals struct {
	*workloads

	request         *app.Stage[indexed]
	asked, approved atomic.Int64
}

const (
	manyRuns       = 100_000
	containerBytes = 1024 * mebibyte
)

func newApprovals(t *testing.T) *approvals {
	ctx, cancel := context.WithTimeout(t.Context(), 2*workloadTimeout)
	t.Cleanup(cancel)
	a := &approvals{workloads: &workloads{T: t, ctx: ctx, app: app.New("shop"), mesh: harness.StartWithEnv(t, []string{"GOMEMLIMIT=716MiB"})}}
	a.app.Address, a.app.Logger = a.mesh.URL, slog.New(slog.DiscardHandler)
	a.request = app.NewStage[indexed](a.app, "request")
	ship := app.NewStage[indexed](a.app, "ship")
	a.request.Work(func(ctx context.Context, order indexed) error {
		a.asked.Add(1)
		return ship.EmitOn(ctx, client.Signal{Name: "approval"}, order)
	}, app.Concurrency(100))
	ship.Work(func(context.Context, indexed) error { a.approved.Add(1); return nil }, app.Concurrency(100))
	return a
}

// forEachOrder calls f concurrently with the number and the execution id of each order.
func (a *approvals) forEachOrder(f func(order int, id string) error) {
	a.Helper()
	group, ctx := errgroup.WithContext(a.ctx)
	group.SetLimit(64)
	for order := 0; order < manyRuns && ctx.Err() == nil; order++ {
		group.Go(func() error { return f(order, "order-"+strconv.Itoa(order)) })
	}
	if err := group.Wait(); err != nil {
		a.Fatal(err)
	}
}

func (a *approvals) await(counter *atomic.Int64) {
	a.Helper()
	harness.AwaitWithin(a, workloadTimeout, "the handlers of all runs", func() bool { return counter.Load() >= manyRuns })
}

func TestRuns_ManyAreQueuedAndThenAwaitSignals(t *testing.T) {
	a := newApprovals(t)
	starting := timed(func() {
		a.forEachOrder(func(order int, id string) error {
			_, err := a.request.Start(a.ctx, indexed{N: order}, app.ExecutionID(id))
			return err
		})
	})
	queued := a.mesh.Process().Memory()
	asking := timed(func() {
		a.serve()
		a.await(&a.asked)
	})
	waiting, c := a.mesh.Process().Memory(), a.mesh.Connect()
	approving := timed(func() {
		a.forEachOrder(func(_ int, id string) error {
			_, err := c.SignalExecution(a.ctx, id, "approval", nil)
			return err
		})
		a.await(&a.approved)
	})
	peak := a.mesh.Process().Memory().Peak
	logResultf(t, "%d runs: queued in %v with %d MiB, waiting after %v with %d MiB, approved in %v; peak %d MiB",
		manyRuns, starting, queued.Now/mebibyte, asking, waiting.Now/mebibyte, approving, peak/mebibyte)
	if peak > containerBytes {
		t.Errorf("got a peak of %d bytes, want at most %d", peak, containerBytes)
	}
}
