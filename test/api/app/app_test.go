package app_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/waybilltest"
)

var keepResults = client.ResultTTL(time.Hour)

// newApp returns one program of the application shop.
func newApp(t *testing.T, mesh *waybilltest.Mesh) *app.App {
	shop := app.New("shop")
	shop.Address = mesh.NATS
	t.Cleanup(func() { shop.Close(context.Background()) })
	return shop
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func testContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// resultHandle is an *app.Handle or an *app.Execution.
type resultHandle[R any] interface {
	Result(ctx context.Context) (R, error)
}

func wantResult[R comparable](t *testing.T, h resultHandle[R], want R) {
	t.Helper()
	if got, err := h.Result(testContext(t)); err != nil || got != want {
		t.Errorf("got the result %v, %v; want %v", got, err, want)
	}
}

func wantText(t *testing.T, got any, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(fmt.Sprint(got), part) {
			t.Errorf("got %v, want it to contain %q", got, part)
		}
	}
}

func maxRetries(ctx context.Context, _ order) (int, error) { return app.Delivery(ctx).MaxRetries, nil }

func TestApp_RunsCyclicPipelineWithFinalStage(t *testing.T) {
	t.Parallel()
	mesh, ctx := startMesh(t), testContext(t)
	shop, calls := app.New("shop"), make(chan string, 20)
	countdown, report := app.NewStage[order](shop, "countdown"), app.NewStage[order](shop, "report")
	countdown.Work(func(ctx context.Context, o order) error {
		if o.ID == 0 {
			return nil
		}
		return countdown.Emit(ctx, order{ID: o.ID - 1})
	})
	report.Work(func(context.Context, order) error { return nil })
	for _, layer := range []string{"outer", "inner"} {
		shop.Use(func(ctx context.Context, call app.Invocation, next func(context.Context) error) error {
			calls <- fmt.Sprint(layer, call)
			return next(ctx)
		})
	}
	mesh.Serve(shop)
	must(countdown.Enqueue(ctx, "run", order{ID: 1}))
	wantText(t, must(must(report.CloseAfter(ctx, "run", order{ID: 9})).Wait(ctx)).State, "succeeded")
	for _, call := range []string{"{shop.countdown {1}}", "{shop.countdown {0}}", "{shop.report {9}}"} {
		wantText(t, <-calls+<-calls, "outer"+call+"inner"+call)
	}
}

func TestApp_OptionsComeFromLatestWorker(t *testing.T) {
	t.Parallel()
	mesh, ctx := startMesh(t), testContext(t)
	version := func(opts ...client.QueueOption) (*app.App, *app.ResultJob[order, int], *app.ResultStage[order, int]) {
		shop := newApp(t, mesh)
		job, stage := app.NewResultJob[order, int](shop, "send", opts...), app.NewResultStage[order, int](shop, "parse", opts...)
		job.Work(maxRetries)
		stage.Work(maxRetries)
		return shop, job, stage
	}
	for i, c := range []struct {
		opts []client.QueueOption
		want int
	}{{[]client.QueueOption{keepResults, client.MaxRetries(7)}, 7}, {[]client.QueueOption{keepResults}, protocol.DefaultMaxRetries}} {
		worker, _, _ := version(c.opts...)
		mesh.Serve(worker)
		_, job, stage := version(client.MaxRetries(1))
		wantResult(t, must(job.Enqueue(ctx, order{})), c.want)
		wantResult(t, must(stage.Enqueue(ctx, fmt.Sprint("run", i), order{})), c.want)
	}
}

func TestApp_ProducerNeedsNoWorker(t *testing.T) {
	mesh, ctx := startMesh(t), testContext(t)
	t.Setenv("WAYBILL_NATS", mesh.NATS)
	shop := app.New("shop")
	send := app.NewResultJob[order, int](shop, "send", keepResults, client.MaxRetries(4))
	notify := app.NewJob[app.RunEnd](shop, "notify")
	first, second := must(send.Enqueue(ctx, order{}, client.UniqueKey("a"))), must(send.Enqueue(ctx, order{}, client.UniqueKey("a")))
	if first.Duplicate || !second.Duplicate || first.ID != second.ID {
		t.Errorf("got %+v and %+v, want a message and its duplicate", first, second)
	}
	cancelled := must(app.NewStage[order](shop, "parse", keepResults).Enqueue(ctx, "run", order{}))
	if err := errors.Join(cancelled.Cancel(ctx), shop.CloseExecution(ctx, "run", app.OnEnd(notify))); err != nil {
		t.Fatal(err)
	}
	_, err := cancelled.Status(ctx)
	wantText(t, err, "NOT_FOUND") // the producer has not declared the stage's ResultTTL

	notified := make(chan app.RunEnd, 1)
	notify.Work(func(_ context.Context, end app.RunEnd) error { notified <- end; return nil })
	send.Work(maxRetries)
	mesh.Serve(shop)
	wantResult(t, send.Handle(first.ID), 4)
	end := <-notified
	wantText(t, []any{end.ID, end.Outcome, end.Reason}, "[run failed failed_items]")
	_, err = must(shop.Client(ctx)).Call(ctx, "shop", "shop.send", nil)
	wantText(t, err, "UNSUPPORTED", "shop.send is a job")
}

func TestApp_StartsBacklogByPriority(t *testing.T) {
	t.Parallel()
	mesh, ctx := startMesh(t), testContext(t)
	shop, started := newApp(t, mesh), make(chan string, 4)
	queue := shop.Queue("shared", client.MaxPriority(9), client.QueueConcurrency(1))
	for priority, name := range []string{"a", "b", "c", "d"} {
		job := app.NewJob[order](queue, name)
		job.Work(func(context.Context, order) error { started <- name; return nil })
		must(job.Enqueue(ctx, order{}, client.Priority(uint8(priority))))
	}
	mesh.Serve(shop)
	wantText(t, <-started+<-started+<-started+<-started, "dcba")
}

func TestApp_FailedSetupDeclaresNothing(t *testing.T) {
	t.Parallel()
	mesh, ctx := startMesh(t), testContext(t)
	shop := newApp(t, mesh)
	app.NewResultJob[order, int](shop, "a").Work(maxRetries)
	app.NewResultJob[order, int](shop, "b").Work(maxRetries, app.Setup(func(context.Context) error { return errors.New("no weights") }))
	wantText(t, shop.Run(ctx, app.WithoutSignals()), "no weights")
	_, err := must(shop.Client(ctx)).Enqueue(ctx, "shop.a", "shop.a", []byte("{}"))
	wantText(t, err, "NOT_FOUND")
}

func TestApp_HandsBackArgumentsOfAnotherVersion(t *testing.T) {
	t.Parallel()
	type localized struct {
		ID     int    `json:"id"`
		Locale string `json:"locale,omitzero"`
	}
	mesh, ctx := startMesh(t), testContext(t)
	v1, v2 := newApp(t, mesh), newApp(t, mesh)
	log := recordLog(v1)
	app.NewResultJob[order, string](v1, "send", keepResults).Work(func(context.Context, order) (string, error) { return "v1", nil })
	send := app.NewResultJob[localized, string](v2, "send", keepResults)
	send.Work(func(ctx context.Context, in localized) (string, error) {
		return fmt.Sprint(in.Locale, " on attempt ", app.Delivery(ctx).Attempt), nil
	})
	mesh.Serve(v1)
	wantResult(t, must(send.Enqueue(ctx, localized{ID: 1})), "v1")
	handle := must(send.Enqueue(ctx, localized{Locale: "de"}))
	wantText(t, log.await(t, "handing it back"), "locale: unknown field", "job=shop.send")
	mesh.Serve(v2)
	wantResult(t, handle, "de on attempt 1")
}

func TestApp_HandsBackMissingArgument(t *testing.T) {
	t.Parallel()
	type retained struct {
		ID       int `json:"id"`
		KeepDays int `json:"keep_days"`
	}
	mesh, ctx := startMesh(t), testContext(t)
	v1, v2 := newApp(t, mesh), newApp(t, mesh)
	log := recordLog(v2)
	prune := app.NewResultJob[order, string](v1, "prune", keepResults)
	prune.Work(func(ctx context.Context, _ order) (string, error) {
		return fmt.Sprint("v1 on attempt ", app.Delivery(ctx).Attempt), nil
	})
	app.NewResultJob[retained, string](v2, "prune", keepResults).Work(func(context.Context, retained) (string, error) { return "v2", nil })
	handle := must(prune.Enqueue(ctx, order{ID: 1}))
	mesh.Serve(v2)
	wantText(t, log.await(t, "handing it back"), "keep_days: the field is missing")
	mesh.Serve(v1)
	wantResult(t, handle, "v1 on attempt 1")
}

type requiredOrder order

func (o requiredOrder) Validate() error {
	if o.ID == 0 {
		return errors.New("id is required")
	}
	return nil
}

func TestApp_SeparatesMalformedFromIncompatible(t *testing.T) {
	t.Parallel()
	mesh, shop := startMesh(t), app.New("shop")
	app.NewStage[requiredOrder](shop, "parse", client.IncompatibleGrace(time.Millisecond)).Work(func(context.Context, requiredOrder) error { return nil })
	shop.Use(func(context.Context, app.Invocation, func(context.Context) error) error { panic("the middleware ran") })
	mesh.Serve(shop)
	c := mesh.Connect()
	want := map[string][]string{
		`{"id"`: {"rejected", "malformed"}, `[1]`: {"rejected", "malformed"},
		``: {"incompatible", "id: the field is missing"}, `null`: {"incompatible", "id: the field is missing"},
		`{"id":0}`: {"incompatible", "id is required"}, `{"id":"1"}`: {"incompatible", "id: got a string"},
	}
	payloads := map[string]string{}
	for payload := range want {
		payloads[must(c.Publish(t.Context(), client.Queue("run", "shop.parse"), []byte(payload))).MessageID] = payload
	}
	for _, dead := range mesh.AwaitDeadLetters(len(want)) {
		parts := want[payloads[dead.MessageID]]
		wantText(t, dead.Reason, parts[0])
		wantText(t, dead.Error, parts[1])
	}
}

func TestApp_InexactResultFailsItsWriterOrItsReader(t *testing.T) {
	t.Parallel()
	type inverse struct{ Ratio float64 }
	mesh, ctx, shop := startMesh(t), testContext(t), app.New("shop")
	invert := app.NewResultJob[order, inverse](shop, "invert", keepResults)
	invert.Work(func(_ context.Context, o order) (inverse, error) { return inverse{1 / float64(o.ID)}, nil })
	mesh.Serve(shop)
	narrow := app.NewResultJob[order, struct{ Ratio float32 }](newApp(t, mesh), "invert")
	for id, want := range map[int]struct {
		text  string
		state protocol.MessageState
	}{0: {"Ratio: JSON has no NaN or infinity", protocol.MessageDead}, 3: {"Ratio: float32 cannot hold", protocol.MessageSucceeded}} {
		handle := must(narrow.Enqueue(ctx, order{ID: id}))
		_, err := handle.Result(ctx)
		wantText(t, err, want.text)
		if got := must(handle.Status(ctx)); got.State != want.state || got.Attempt != 1 {
			t.Errorf("got %+v, want the state %s on attempt 1", got, want.state)
		}
	}
}
