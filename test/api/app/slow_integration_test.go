//go:build integration

package app_test

import (
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// droppingDialer opens connections that stop passing data, without closing, when its generation changes.
type droppingDialer struct{ generation atomic.Int64 }

func (d *droppingDialer) Dial(network, address string) (net.Conn, error) {
	conn, err := net.Dial(network, address)
	generation := d.generation.Load()
	return droppingConn{conn, func() bool { return d.generation.Load() != generation }}, err
}

type droppingConn struct {
	net.Conn

	isDropped func() bool
}

func (c droppingConn) Write(p []byte) (int, error) {
	if c.isDropped() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

func (c droppingConn) Read(p []byte) (int, error) {
	for {
		if n, err := c.Conn.Read(p); err != nil || !c.isDropped() {
			return n, err
		}
	}
}

// The calls have no deadline, so they have the default timeout.
func TestProducer_OutlastsSilentlyDroppedConnection(t *testing.T) {
	t.Parallel()
	for _, call := range []string{"first enqueue", "later enqueue", "start"} {
		t.Run(call, func(t *testing.T) {
			t.Parallel()
			mesh, dialer, ctx := startMesh(t), new(droppingDialer), t.Context()
			shop := newApp(t, mesh)
			shop.Options = []client.Option{client.NATS(nats.SetCustomDialer(dialer))}
			stage, want := app.NewStage[order](shop, "parse"), int64(1)
			must(shop.Client(ctx))
			if call == "later enqueue" {
				must(stage.Enqueue(ctx, "run", order{}))
				want++
			}
			dialer.generation.Add(1)
			if call == "start" {
				succeeds(t)(stage.Start(ctx, order{}, app.ExecutionID("run")))
			} else {
				succeeds(t)(stage.Enqueue(ctx, "run", order{}))
			}
			if got := must(shop.Execution("run").Status(ctx)).Published; got != want {
				t.Errorf("got %d messages, want %d", got, want)
			}
		})
	}
}

func TestResult_RecommendsJoinToWaitingHandler(t *testing.T) {
	t.Parallel()
	mesh, ctx, shop := startMesh(t), testContext(t), app.New("shop")
	log, parent := recordLog(shop), app.NewJob[order](shop, "parent")
	job, stage := app.NewResultJob[order, int](shop, "child", keepResults), app.NewResultStage[order, int](shop, "child")
	job.Work(echoID)
	stage.Work(echoID)
	parent.Work(func(ctx context.Context, o order) (err error) {
		if o.ID == 0 {
			_, err = must(job.Enqueue(ctx, o)).Result(ctx)
		} else {
			_, err = must(stage.Start(ctx, o)).Result(ctx)
		}
		return err
	})
	mesh.Attach(shop)
	must(parent.Enqueue(ctx, order{ID: 0}))
	must(parent.Enqueue(ctx, order{ID: 1}))
	mesh.Serve(shop, app.Only("parent"), app.Concurrency(2))
	wantText(t, log.await(t, "use a join")+log.await(t, "use a join"), "job=shop.parent", `awaited="message`, `awaited="execution`)
}

func TestRun_Serves500JobsWithDefaultLimits(t *testing.T) {
	t.Parallel()
	mesh, ctx, shop := startMesh(t), testContext(t), app.New("shop")
	jobs := make([]*app.ResultJob[order, int], 500)
	for i := range jobs {
		jobs[i] = app.NewResultJob[order, int](shop, fmt.Sprint("job", i), keepResults)
		jobs[i].Work(maxRetries)
	}
	mesh.Serve(shop)
	for _, job := range jobs {
		wantResult(t, must(job.Enqueue(ctx, order{})), protocol.DefaultMaxRetries)
	}
}
