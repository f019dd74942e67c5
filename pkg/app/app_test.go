package app_test

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// The tests that need a mesh are in test/api/app, because this module cannot depend on the server.

func ignore(context.Context, Invoice) error { return nil }

func wantError(t *testing.T, err error, code protocol.Code, text string) {
	t.Helper()
	if protocol.CodeOf(err) != code || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want %s with %q", err, code, text)
	}
}

func TestDeclaration_ErrorFailsRunAndEnqueue(t *testing.T) {
	for want, declare := range map[string]func(*app.App){
		"the name is taken": func(a *app.App) { app.NewJob[Invoice](a, "send") },
		"both the options":  func(a *app.App) { a.Queue("mail", client.MaxRetries(5)); a.Queue("mail", client.MaxRetries(6)) },
		"shares the queue":  func(a *app.App) { app.NewJob[Invoice](a.Queue("mail"), "remind", client.MaxRetries(6)) },
		"queue shop.send: INVALID_ARGS: a shared queue has the name": func(a *app.App) { a.Queue("send") },
		"job shop.mail: INVALID_ARGS: a shared queue has the name":   func(a *app.App) { a.Queue("mail"); app.NewJob[Invoice](a, "mail") },
		"invalid max_retries":      func(a *app.App) { app.NewStage[Invoice](a, "parse", client.MaxRetries(0)) },
		"retention does not apply": func(a *app.App) { a.Queue("other", client.RetainForever()) },
		"use a struct":             func(a *app.App) { app.NewStage[string](a, "parse") },
		"the handler is nil":       func(a *app.App) { app.NewStage[Invoice](a, "parse").Work(nil) },
		"invalid concurrency 0":    func(a *app.App) { app.NewStage[Invoice](a, "parse").Work(ignore, app.Concurrency(0)) },
		"declare each observer once": func(a *app.App) {
			app.NewTopic[Invoice](a, "paid").Observer("receipt")
			app.NewTopic[Invoice](a, "refunded").Observer("receipt")
		},
	} {
		a := app.New("shop")
		job := app.NewJob[Invoice](a, "send", client.MaxRetries(5))
		declare(a)
		_, err := job.Enqueue(t.Context(), Invoice{Order: 1})
		wantError(t, err, protocol.CodeInvalidArgs, want)
		wantError(t, a.Run(t.Context()), protocol.CodeInvalidArgs, want)
	}
	wantError(t, app.New("my.shop").Run(t.Context()), protocol.CodeInvalidName, "my.shop")
}

func TestRun_RefusesInvalidSettings(t *testing.T) {
	a := app.New("shop")
	app.NewStage[Invoice](a, "external")
	wantError(t, a.Run(t.Context()), protocol.CodeInvalidArgs, "no handlers")
	app.NewStage[Invoice](a, "parse").Work(ignore)
	wantError(t, a.Run(t.Context(), app.Only("parse", "external")), protocol.CodeInvalidArgs, "shop.external")
	wantError(t, a.Run(t.Context(), app.Concurrency(0)), protocol.CodeInvalidArgs, "invalid concurrency 0")
	wantError(t, a.Run(t.Context(), app.Health("8080")), protocol.CodeInvalidArgs, "HOST:PORT")
	t.Setenv("NATS_NKEY", "missing.nk")
	wantError(t, a.Run(t.Context()), protocol.CodeInvalidArgs, "missing.nk")
	t.Setenv("WAYBILL_USER", "No One")
	wantError(t, a.Run(t.Context()), protocol.CodeInvalidName, "No One")
}

func TestSend_RefusesInvalidArgumentsWithoutConnecting(t *testing.T) {
	_, err := send.Enqueue(t.Context(), Invoice{})
	wantError(t, err, protocol.CodeInvalidArgs, "order is required")
	_, err = crawl.Message(t.Context(), "run", Page{URL: "\xff"})
	wantError(t, err, protocol.CodeInvalidArgs, "url: the string is not valid UTF-8")
	_, err = app.NewStage[Invoice](app.New("shop"), "report").CloseAfter(t.Context(), "run", Invoice{})
	wantError(t, err, protocol.CodeInvalidArgs, "order is required")
	wantError(t, shop.Execution("run").Signal(t.Context(), "approval", Page{URL: "\xff"}), protocol.CodeInvalidArgs, "url: the string is not valid UTF-8")
	wantError(t, crawl.Emit(t.Context(), Page{}), protocol.CodeUnsupported, "use Enqueue")
}

func TestEnqueueTx_InsertsQualifiedRow(t *testing.T) {
	var row string
	tx := app.Tx(func(_ context.Context, _ string, columns ...any) (int, error) {
		if len(columns) > 0 { // the lock of the table has none
			row = fmt.Sprintf("%s", columns[:5])
		}
		return 1, nil
	})
	handle, err := send.EnqueueTx(t.Context(), tx, Invoice{Order: 7}, client.MessageGroup("acme"))
	if want := `[/jobs/shop.send shop shop.send {"order":7} acme]`; err != nil || row != want || !strings.HasPrefix(handle.ID, "job.shop.send.") {
		t.Errorf("got the row %s, %+v and %v; want %s and a handle", row, handle, err, want)
	}
	_, err = crawl.EnqueueTx(t.Context(), tx, "run", Page{URL: "a"})
	if want := `[/queue/run/shop.crawl   {"url":"a","depth":0} ]`; err != nil || row != want {
		t.Errorf("got the row %s and %v, want %s", row, err, want)
	}
}

func TestOnEnd_RefusesInvalidJobWithoutConnecting(t *testing.T) {
	a := app.New("shop")
	onEnd := app.OnEnd(app.NewJob[app.RunEnd](a, "finished"))
	wantError(t, a.CloseExecution(t.Context(), "run", onEnd, onEnd), protocol.CodeInvalidArgs, "pass the option once") //nolint:gocritic // the repetition is the subject
	wantError(t, a.CloseExecution(t.Context(), "run", app.OnEnd(nil)), protocol.CodeInvalidArgs, "with a job")
	_, err := app.New("other").Start(t.Context(), nil, onEnd)
	wantError(t, err, protocol.CodeInvalidArgs, "pass a job of other")
}

func TestStartTx_InsertsStartRequest(t *testing.T) {
	var row string
	tx := app.Tx(func(_ context.Context, _ string, columns ...any) (int, error) {
		row = fmt.Sprintf("%s", columns)
		return 1, nil
	})
	a := app.New("shop")
	report, finished := app.NewJoinStage[struct{}, int, int](a, "report"), app.NewJob[app.RunEnd](a, "finished")
	inputs := []app.Input{app.NewStage[struct{}](a, "split").Input(struct{}{})}
	run, err := report.StartAfterTx(t.Context(), tx, struct{}{}, inputs, app.ExecutionID("run"), app.OnEnd(finished), app.Resumable(time.Minute))
	const want = `[/start/run {"final":{"route":"shop.report","data":"e30="},"on_end":{"queue":"shop.finished","function":"shop.finished","namespace":"shop"},` +
		`"input":[{"route":"shop.split","data":"e30="}],"resumable_ms":60000}]`
	if err != nil || row != want || run.ID != "run" {
		t.Errorf("got the row %s, %+v and %v; want %s and a handle", row, run, err, want)
	}
	_, err = a.StartTx(t.Context(), tx, inputs, app.Resumable(-time.Second))
	wantError(t, err, protocol.CodeInvalidArgs, "negative")
}

func TestRun_StopWhileConnectingIsNoFailure(t *testing.T) {
	a := app.New("shop")
	a.Address = "nats://127.0.0.1:1"
	app.NewStage[Invoice](a, "parse").Work(ignore)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := a.Run(ctx); err != nil {
		t.Errorf("got %v, want nil", err)
	}
}

func TestStart_RefusesInvalidInputWithoutConnecting(t *testing.T) {
	a := app.New("shop")
	fetch := app.NewStage[map[string]any](a, "fetch", client.OnceField("url"))
	for want, input := range map[string]app.Input{
		`the OnceField "url"`:    fetch.Input(map[string]any{"url": 1.5}),
		"a string or an integer": fetch.Input(nil),
		"is reserved":            fetch.Input(map[string]any{"$waybill_blob": true, "url": "a"}),
		"create each input":      {},
	} {
		_, err := a.Start(t.Context(), []app.Input{input})
		wantError(t, err, protocol.CodeInvalidArgs, want)
	}
	_, err := fetch.StartAfter(t.Context(), map[string]any{"url": "a"}, nil)
	wantError(t, err, protocol.CodeUnsupported, "has a OnceField")
}

func TestResultsOf_DecodesOnlyItsStage(t *testing.T) {
	count := app.NewResultStage[Page, int](app.New("shop"), "count")
	results := app.NewResults(app.Result[any]{Stage: "title", Value: "a"}, app.Result[any]{Stage: "count", Value: 3.0})
	if got := fmt.Sprint(maps.Collect(app.ResultsOf(t.Context(), results, count))); got != "map[3:<nil>]" {
		t.Errorf("got %s, want only 3", got)
	}
	wantError(t, maps.Collect(app.Results[int]{}.All(t.Context()))[0], protocol.CodeInvalidArgs, "NewResults")
}
