package app_test

import (
	"context"
	"encoding/json"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestJob_OptionsApplyOnlyWhereWritten(t *testing.T) {
	t.Parallel()
	mesh, ctx, shop := startMesh(t), testContext(t), app.New("shop")
	newsletter := app.NewJob[order](shop, "newsletter", keepResults, client.Timeout(time.Millisecond), client.MaxRetries(1), client.RateLimit("1/1h"))
	reset := app.NewResultJob[order, int](shop, "reset", keepResults)
	shared := app.NewResultJob[order, int](shop.Queue("mail", keepResults, client.MaxRetries(7)), "send")
	newsletter.Work(awaitCancellation)
	reset.Work(func(ctx context.Context, o order) (int, error) {
		if deadline, _ := ctx.Deadline(); time.Until(deadline) < time.Minute {
			t.Errorf("got the deadline %v, want the default timeout", deadline)
		}
		return maxRetries(ctx, o)
	})
	shared.Work(maxRetries)
	mesh.Serve(shop)
	_, err := must(newsletter.Enqueue(ctx, order{})).Result(ctx)
	wantText(t, err, "dead-lettered (timeout)")
	for range 5 {
		wantResult(t, must(reset.Enqueue(ctx, order{})), protocol.DefaultMaxRetries)
	}
	wantResult(t, must(shared.Enqueue(ctx, order{})), 7)
}

// No handler returns, so the number of starts is the number of slots.
func TestJob_EachWorkerAddsItsConcurrency(t *testing.T) {
	t.Parallel()
	const workers = 4
	mesh, ctx, started := startMesh(t), testContext(t), make(chan int, 100)
	job := app.NewJob[order](newApp(t, mesh), "resize")
	for range cap(started) {
		must(job.Enqueue(ctx, order{}))
	}
	for worker := range workers {
		shop := app.New("shop")
		app.NewJob[order](shop, "resize").Work(func(ctx context.Context, o order) error {
			started <- worker
			return awaitCancellation(ctx, o)
		})
		mesh.Serve(shop)
		for range protocol.DefaultConcurrency {
			if got := harness.Receive(t, "the start of a handler", started); got != worker {
				t.Fatalf("got a start in worker %d, want worker %d", got, worker)
			}
		}
	}
}

func TestRun_ConcurrencyCoversAllJobs(t *testing.T) {
	t.Parallel()
	mesh, ctx, shop := startMesh(t), testContext(t), app.New("shop")
	jobs, started, release := make([]*app.Job[order], 3*protocol.DefaultConcurrency), make(chan bool, 100), make(chan bool)
	defer close(release)
	var running atomic.Int64
	for i := range jobs {
		jobs[i] = app.NewJob[order](shop, fmt.Sprint("job", i))
		jobs[i].Work(func(context.Context, order) error {
			defer running.Add(-1)
			started <- running.Add(1) <= protocol.DefaultConcurrency
			<-release
			return nil
		})
	}
	mesh.Serve(shop, app.DrainTimeout(time.Minute))
	for _, job := range jobs {
		must(job.Enqueue(ctx, order{}))
	}
	for i := range jobs {
		if i >= protocol.DefaultConcurrency {
			release <- true
		}
		if !harness.Receive(t, "the start of a handler", started) {
			t.Fatalf("got more than %d handlers at once", protocol.DefaultConcurrency)
		}
	}
}

func TestJob_PartialUpdateGainsNoFields(t *testing.T) {
	t.Parallel()
	type patch struct {
		Name  *string         `json:"name,omitzero"`
		Email *string         `json:"email,omitzero"`
		Phone json.RawMessage `json:"phone,omitzero"` // distinguishes null from a missing field
	}
	mesh, ctx, shop := startMesh(t), testContext(t), app.New("shop")
	app.NewResultJob[patch, patch](shop, "update", keepResults).Work(func(_ context.Context, p patch) (patch, error) { return p, nil })
	mesh.Serve(shop)
	update := app.NewResultJob[patch, map[string]any](newApp(t, mesh), "update")
	for want, p := range map[string]patch{"map[name:Ann]": {Name: new("Ann")}, "map[email: phone:<nil>]": {Email: new(""), Phone: []byte("null")}} {
		wantText(t, must(must(update.Enqueue(ctx, p)).Result(ctx)), want)
	}
}

func TestResult_IgnoresUnknownFields(t *testing.T) {
	t.Parallel()
	type tracked struct {
		order
		Carrier string `json:"carrier"`
	}
	mesh, ctx, newer := startMesh(t), testContext(t), app.New("shop")
	track := func(_ context.Context, o order) (tracked, error) { return tracked{o, "post"}, nil }
	app.NewResultJob[order, tracked](newer, "track", keepResults).Work(track)
	app.NewResultStage[order, tracked](newer, "track", keepResults).Work(track)
	mesh.Serve(newer)
	older, want := newApp(t, mesh), order{ID: 7}
	stage := app.NewResultStage[order, order](older, "track")
	wantResult(t, must(app.NewResultJob[order, order](older, "track").Enqueue(ctx, want)), want)
	wantResult(t, must(stage.Enqueue(ctx, "run", want)), want)
	wantResult(t, must(stage.Start(ctx, want)), want)
}

func TestResult_WarnsOfTypeMistake(t *testing.T) {
	t.Parallel()
	mesh, ctx, shop := startMesh(t), testContext(t), app.New("shop")
	app.NewResultStage[order, string](shop, "save").Work(func(context.Context, order) (string, error) { return "done", nil })
	app.NewJoinStage[order, int, int](shop, "scale").Work(scaleSum)
	app.NewResultJob[order, int](shop, "send", keepResults).Work(echoID)
	mesh.Serve(shop)
	caller := newApp(t, mesh)
	log, inputs := recordLog(caller), []app.Input{app.NewStage[order](caller, "save").Input(order{})}
	handles := map[string]resultHandle[int]{
		"cannot decode a result of the stage shop.save: got a string": must(app.NewJoinStage[order, int, int](caller, "scale").StartAfter(ctx, order{}, inputs)),
		"text: unknown field": must(app.NewResultJob[map[string]string, int](caller, "send").Enqueue(ctx, map[string]string{"text": "a"})),
	}
	for cause, handle := range handles {
		waiting, stop := context.WithCancel(ctx)
		stopped := make(chan error)
		go func() {
			_, err := handle.Result(waiting)
			stopped <- err
		}()
		wantText(t, log.await(t, cause), "level=WARN", "cannot finish yet")
		stop()
		wantText(t, <-stopped, "canceled")
	}
}
