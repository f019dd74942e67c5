package app_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func TestTopic_ReachesObserverAndListenerOfAnotherApplication(t *testing.T) {
	t.Parallel()
	mesh, ctx, received := startMesh(t), testContext(t), make(chan string, 3)
	billing := app.New("billing")
	shipped, archive := app.NewTopic[order](billing, "shipped"), app.NewStage[order](billing, "archive")
	shipped.Observer("invoice", client.MaxRetries(7)).Work(func(ctx context.Context, o order) error {
		received <- fmt.Sprint("observer ", o.ID, " ", app.Delivery(ctx).MaxRetries, " ", protocol.CodeOf(archive.Emit(ctx, o)))
		return nil
	})
	shipped.Listener("cache").Work(func(_ context.Context, o order) error {
		received <- fmt.Sprint("listener ", o.ID)
		return nil
	})
	shipped.Observer("unselected").Work(func(context.Context, order) error { return nil })
	mesh.Serve(billing, app.Only("invoice", "cache"))

	newerOrder := map[string]any{"id": 3.0, "carrier": "a field that the subscribers lack"}
	if got := must(app.NewTopic[map[string]any](newApp(t, mesh), "shipped").Publish(ctx, newerOrder)).Listeners; got != 2 {
		t.Fatalf("got %d subscribers, want 2", got)
	}
	wantText(t, []string{<-received, <-received}, "observer 3 7 UNSUPPORTED", "listener 3")
}

func TestTopic_DeadLettersUndecodablePayload(t *testing.T) {
	t.Parallel()
	mesh, shop := startMesh(t), app.New("shop")
	app.NewTopic[order](shop, "shipped").Observer("invoice").Work(func(context.Context, order) error { return nil })
	mesh.Serve(shop)
	must(app.NewTopic[string](shop, "shipped").Publish(testContext(t), "seven"))
	dead := mesh.AwaitDeadLetters(1)[0]
	if dead.Attempts != 1 || dead.Queue != "shipped::@shop.invoice" {
		t.Errorf("got %+v, want one attempt in the consumer group shop.invoice", dead)
	}
	wantText(t, dead.Error, "cannot decode")
}

func TestFunction_ReturnsOutputOrCodedError(t *testing.T) {
	t.Parallel()
	mesh, ctx, calculator := startMesh(t), testContext(t), app.New("calculator")
	stage := app.NewStage[order](calculator, "archive")
	app.NewFunction[float64, float64](calculator, "invert").Work(func(ctx context.Context, x float64) (float64, error) {
		app.Logger(ctx).DebugContext(ctx, "inverting")
		if x < 0 {
			return 0, stage.Emit(ctx, order{})
		}
		return 1 / x, nil
	})
	mesh.Serve(calculator, app.Only("invert"))

	caller := func() *app.App {
		a := app.New("calculator")
		mesh.Attach(a)
		return a
	}
	invert := app.NewFunction[float64, float64](caller(), "invert")
	if got, err := invert.Call(ctx, 4); got != 0.25 || err != nil {
		t.Errorf("got %v, %v; want 0.25", got, err)
	}
	code := func(_ any, err error) protocol.Code { return protocol.CodeOf(err) }
	for name, c := range map[string]struct{ got, want protocol.Code }{
		"handler's error":     {code(invert.Call(ctx, -1)), protocol.CodeUnsupported},
		"infinite output":     {code(invert.Call(ctx, 0)), protocol.CodeFunctionFailed},
		"wrong input":         {code(app.NewFunction[string, float64](caller(), "invert").Call(ctx, "x")), protocol.CodeInvalidArgs},
		"wrong output":        {code(app.NewFunction[float64, string](caller(), "invert").Call(ctx, 1)), protocol.CodeFunctionFailed},
		"unencodable input":   {code(app.NewFunction[func(), string](caller(), "invert").Call(ctx, func() {})), protocol.CodeInvalidArgs},
		"another application": {code(app.NewFunction[int, int](newApp(t, mesh), "invert").Call(ctx, 1)), protocol.CodeFunctionNotFound},
		"no worker serves it": {code(app.NewFunction[int, int](caller(), "other").Call(ctx, 1)), protocol.CodeFunctionNotFound},
	} {
		if c.got != c.want {
			t.Errorf("%s: got %q, want %q", name, c.got, c.want)
		}
	}
}

func TestFunction_JobKeepsResult(t *testing.T) {
	t.Parallel()
	mesh, ctx, calculator := startMesh(t), testContext(t), app.New("calculator")
	app.NewFunction[float64, float64](calculator, "invert").Work(func(_ context.Context, x float64) (float64, error) { return 1 / x, nil })
	mesh.Serve(calculator)
	c := mesh.Connect(client.Namespace("calculator"))
	must(c.Define(ctx, "math", keepResults))
	for input, want := range map[string]string{"4": "0.25", "0": ""} { // JSON has no infinity
		got, err := c.WaitMessage(ctx, must(c.Enqueue(ctx, "math", "invert", []byte(input))).Handle)
		if err != nil || string(got.Result) != want || (got.State == "dead") != (want == "") || (got.State == "succeeded") != (want != "") {
			t.Errorf("input %s: got %+v, %v; want success with the result %q, or else a dead letter", input, got, err, want)
		}
	}
}
