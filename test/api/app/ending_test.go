package app_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestCloseAfter_FailsWithoutResultsOfPlainRoute(t *testing.T) {
	t.Parallel()
	mesh, ctx, shop := startMesh(t), testContext(t), app.New("shop")
	scale := app.NewJoinStage[order, int, int](shop, "scale")
	scale.Work(scaleSum)
	mesh.Serve(shop)
	c := mesh.Connect()
	must(c.Work(ctx, "run", "plain", func(context.Context, *client.Delivery) error { return nil }))
	must(c.Publish(ctx, client.Queue("run", "plain"), nil))
	must(c.WaitExecution(ctx, "run"))
	_, err := must(scale.CloseAfter(ctx, "run", order{ID: 1})).Result(ctx)
	wantText(t, err, "FUNCTION_FAILED", "reads results, but the message has none")
}

func TestEmitOn_DelaysEnclosingJoin(t *testing.T) {
	t.Parallel()
	mesh, ctx, shop := startMesh(t), testContext(t), app.New("shop")
	split, scale := app.NewStage[order](shop, "split"), app.NewJoinStage[order, int, int](shop, "scale")
	split.Work(func(ctx context.Context, _ order) error {
		return scale.After(ctx, order{ID: 10}, func(ctx context.Context) error {
			return scale.EmitOn(ctx, client.Signal{Name: "amount"}, order{ID: 2})
		})
	})
	scale.Work(scaleSum)
	mesh.Serve(shop)
	run := must(scale.StartAfter(ctx, order{ID: 1}, []app.Input{split.Input(order{})}))
	wantText(t, run.Signal(ctx, "amount", nil), "INVALID_ARGS", "other than null")
	if err := run.Signal(ctx, "amount", 3); err != nil {
		t.Fatal(err)
	}
	wantResult(t, run, 60)
}

func TestResumable_AppearsInStatusOfFailedRun(t *testing.T) {
	t.Parallel()
	mesh, ctx, shop := startMesh(t), testContext(t), app.New("shop")
	leaf := app.NewResultStage[order, int](shop, "leaf")
	leaf.Work(echoID)
	mesh.Serve(shop)
	status := must(must(leaf.Start(ctx, order{ID: -1}, app.Resumable(time.Hour))).Wait(ctx))
	if got := status.ResumableUntil.Sub(status.EndedAt); got != time.Hour {
		t.Errorf("got a run that is resumable for %v, want 1h", got)
	}
}

func TestRunEnd_AcceptsUnknownFields(t *testing.T) {
	t.Parallel()
	mesh, ctx, shop := startMesh(t), testContext(t), app.New("shop")
	finished := app.NewResultJob[app.RunEnd, string](shop, "finished", keepResults)
	finished.Work(func(_ context.Context, end app.RunEnd) (string, error) { return end.ID, nil })
	mesh.Serve(shop)
	receipt := must(mesh.Connect(client.Namespace("shop")).Enqueue(ctx, "shop.finished", "shop.finished", []byte(`{"id": "run", "outcome": "succeeded", "sequence": 1, "added": 1}`)))
	wantResult(t, finished.Handle(receipt.Handle), "run")
}

func TestMinimalStatus_OmitsOnlyWhatTheCallerDoesNotNeed(t *testing.T) {
	t.Parallel()
	mesh, ctx, shop := startMesh(t), testContext(t), app.New("shop")
	leaf := app.NewResultStage[order, int](shop, "leaf")
	leaf.Work(echoID)
	c := mesh.Connect()
	start := client.Start{Input: []client.Message{{To: client.Queue("run", "shop.leaf"), Data: []byte(`{"id":7}`)}}, MinimalStatus: true}
	if got := must(c.StartExecution(ctx, "run", start)); got.State != protocol.ExecutionRunning || got.StartedAt.IsZero() || got.Finished || got.Routes != nil {
		t.Errorf("got %+v, want a running execution without routes", got)
	}
	mesh.Serve(shop)
	wantResult(t, leaf.Execution("run"), 7)
	if got := must(c.StartExecution(ctx, "run", start)); !got.Finished || got.Acknowledged != 1 {
		t.Errorf("got %+v for the repeated start, want the whole status of the ended execution", got)
	}
	_, err := must(leaf.Start(ctx, order{ID: -1})).Result(ctx)
	if failure, ok := errors.AsType[*client.ExecutionError](err); !ok || len(failure.Status.Failures) != 1 {
		t.Errorf("got %v, want an error with the failed item", err)
	}
}
