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

func TestEmit_AfterAcknowledgmentFailsRunningExecution(t *testing.T) {
	t.Parallel()
	mesh, ctx, shop := startMesh(t), testContext(t), app.New("shop")
	attempts, resume := make(chan context.Context, 2), make(chan struct{})
	log, split, slow := recordLog(shop), app.NewStage[order](shop, "split", client.Backoff(time.Millisecond)), app.NewStage[order](shop, "slow")
	leaf := app.NewStage[order](shop, "leaf")
	split.Work(func(ctx context.Context, _ order) error {
		attempts <- ctx
		if app.Delivery(ctx).Attempt == 1 {
			return errors.New("first attempt")
		}
		return slow.Emit(ctx, order{})
	})
	slow.Work(func(ctx context.Context, _ order) error {
		attempts <- ctx
		<-resume
		return nil
	})
	mesh.Serve(shop)
	run := must(split.Start(ctx, order{}))
	failed, acknowledged, _ := <-attempts, <-attempts, <-attempts

	wantText(t, leaf.Emit(failed, order{}), "INVALID_ARGS", "has not succeeded")
	err := errors.Join(leaf.Emit(acknowledged, order{}), leaf.After(acknowledged, order{}, func(ctx context.Context) error { return leaf.Emit(ctx, order{}) }))
	close(resume)
	if status := must(run.Wait(ctx)); err != nil || status.State != protocol.ExecutionFailed || status.Failed != 3 || status.Dead != 2 {
		t.Errorf("got %+v and %v, want a failure with 3 items, of which 2 can be redriven", status, err)
	}
	wantText(t, log.await(t, "emitted after its handler had returned"), "level=ERROR", "stage=shop.split", "to=shop.leaf")
}
