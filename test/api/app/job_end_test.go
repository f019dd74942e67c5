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

func TestOnEnd_ReportsJobsAndLogsDeadLetters(t *testing.T) {
	t.Parallel()
	mesh, ctx, shop := startMesh(t), testContext(t), app.New("shop")
	log, ends := recordLog(shop), make(chan app.Ended[order], 1)
	ended := app.NewJob[app.Ended[order]](shop, "ended")
	ended.Work(func(_ context.Context, end app.Ended[order]) error { ends <- end; return nil })
	charge := app.NewJob[order](shop, "charge", client.MaxRetries(1), client.Timeout(time.Second))
	charge.SetOnEnd(app.OnEndWith(ended, order{ID: 7}))
	charge.Work(func(ctx context.Context, o order) error {
		switch o.ID {
		case 1:
			return errors.New("card declined")
		case 2:
			return awaitCancellation(ctx, o)
		default:
			return nil
		}
	})
	mesh.Attach(shop)
	must(charge.Enqueue(ctx, order{ID: 0}, app.OnEndWith(ended, order{ID: 8}))) // before a worker has declared the queues
	mesh.Serve(shop)
	if end := <-ends; end.Outcome != protocol.ExecutionSucceeded || end.Job != "shop.charge" || end.Args.ID != 8 {
		t.Errorf("got %+v, want a success of shop.charge with the argument 8", end)
	}
	for id, text := range map[int]string{1: "card declined", 2: "outcome=timeout"} {
		must(charge.Enqueue(ctx, order{ID: id}, app.Labels{"tenant": "acme"}))
		end := <-ends
		if end.Outcome != protocol.ExecutionFailed || end.Args.ID != 7 {
			t.Errorf("got %+v, want a failure with the argument 7", end)
		}
		wantText(t, log.await(t, `msg="message is dead-lettered" message_id=`+end.ID), "level=ERROR", "job=shop.charge", "label.tenant=acme", text)
	}
}

func TestOnEnd_RefusesWhatCannotEnd(t *testing.T) {
	t.Parallel()
	mesh, ctx, shop, other := startMesh(t), testContext(t), app.New("shop"), app.New("other")
	mesh.Attach(shop)
	charge, parse := app.NewJob[order](shop, "charge"), app.NewStage[order](shop, "parse")
	ended := app.NewJob[app.Ended[map[string][]byte]](shop, "ended")
	_, err := charge.Enqueue(ctx, order{}, app.OnEnd(app.NewJob[app.RunEnd](other, "ended")))
	wantText(t, err, "INVALID_ARGS", "with a job of shop")
	_, err = parse.Enqueue(ctx, "run", order{}, app.OnEndWith(ended, map[string][]byte{}))
	wantText(t, err, "INVALID_ARGS", "a job's Enqueue")
	_, err = charge.Enqueue(ctx, order{}, app.OnEndWith(ended, map[string][]byte{"a": make([]byte, protocol.MaxOnEndBytes)}))
	wantText(t, err, "LIMIT_EXCEEDED", "pass a reference")
}

func TestStatus_HasLabelsStateAndProgress(t *testing.T) {
	t.Parallel()
	mesh, ctx, shop := startMesh(t), testContext(t), app.New("shop")
	log, release := recordLog(shop), make(chan struct{})
	first, second := app.NewStage[order](shop, "first"), app.NewStage[order](shop, "second")
	first.Work(func(ctx context.Context, o order) error {
		wantText(t, app.SetState(ctx, make([]byte, protocol.MaxStateBytes)), "PAYLOAD_TOO_LARGE")
		return errors.Join(app.SetState(ctx, order{ID: 1}), second.Emit(ctx, o))
	})
	second.Work(func(ctx context.Context, _ order) error {
		app.Logger(ctx).Info("working")
		err := errors.Join(app.Delivery(ctx).SetProgress(50), app.SetState(ctx, order{ID: 2}))
		<-release
		return err
	})
	mesh.Serve(shop)
	run := must(first.Start(ctx, order{}, app.Labels{"ticket": "4711"}))
	wantText(t, log.await(t, "working"), "label.ticket=4711")
	status := must(run.Status(ctx))
	for len(status.Progress) == 0 {
		status = must(run.Status(ctx))
	}
	close(release)
	if p := status.Progress[0]; p.Route != "shop.second" || string(p.Value) != "50" || string(status.StateValue) != `{"id":1}` {
		t.Errorf("got the progress %+v and the state %s, want 50 of shop.second and the state of shop.first", p, status.StateValue)
	}
	must(run.Wait(ctx))
	if status = must(run.Status(ctx)); string(status.StateValue) != `{"id":2}` || status.Labels["ticket"] != "4711" || status.Progress != nil {
		t.Errorf("got %+v, want the last state and the labels, and no progress", status)
	}
}

func TestSchedule_PassesLabelsAndOnEnd(t *testing.T) {
	t.Parallel()
	mesh, ctx, shop := startMesh(t), testContext(t), app.New("shop")
	labels, ends := app.Labels{"origin": "cron"}, make(chan string, 1)
	ended, clean, scan := app.NewJob[app.RunEnd](shop, "ended"), app.NewJob[order](shop, "clean"), app.NewStage[order](shop, "scan")
	ended.Work(func(ctx context.Context, end app.RunEnd) error {
		select {
		case ends <- end.Job + " " + app.Delivery(ctx).Labels()["origin"]:
		case <-ctx.Done():
		case <-t.Context().Done():
		}
		return nil
	})
	clean.Work(func(context.Context, order) error { return nil })
	scan.Work(func(context.Context, order) error { return nil })
	clean.Schedule(app.Cron{Expression: "* * * * * *"}, order{}, labels, app.OnEnd(ended))
	scan.Schedule(app.Cron{Expression: "* * * * * *"}, order{}, labels, app.OnEnd(ended))
	mesh.Serve(shop)
	for missing := map[string]bool{"shop.clean cron": true, " cron": true}; len(missing) > 0; {
		select {
		case end := <-ends:
			delete(missing, end)
		case <-ctx.Done():
			t.Fatalf("got no report %v", missing)
		}
	}
	for origin, want := range map[string]bool{"cron": true, "user": false} {
		isFound := false
		for _, err := range shop.Executions(ctx, client.ExecutionFilter{Labels: map[string]string{"origin": origin}}) {
			isFound = must(true, err)
		}
		if isFound != want {
			t.Errorf("got %t for a run with the origin %s, want %t", isFound, origin, want)
		}
	}
}
