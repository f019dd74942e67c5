package app_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"
	"unicode"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
)

// logLines receives the log records of an application.
type logLines chan string

func recordLog(a *app.App) logLines {
	lines := make(logLines, 1000)
	a.Logger = slog.New(app.LogHandler(slog.NewTextHandler(lines, nil)))
	return lines
}

func (l logLines) Write(p []byte) (int, error) {
	l <- strings.TrimSpace(string(p))
	return len(p), nil
}

func (l logLines) await(t *testing.T, text string) string {
	t.Helper()
	for ctx := testContext(t); ; {
		select {
		case line := <-l:
			if strings.Contains(line, text) {
				return line
			}
		case <-ctx.Done():
			t.Fatalf("got no log record, want one with %q", text)
		}
	}
}

// prober returns a function that reports the status and body of a health endpoint.
func (l logLines) prober(t *testing.T) func(path string) string {
	_, address, _ := strings.Cut(l.await(t, "serving health checks"), "address=")
	return func(path string) string {
		response, err := http.Get("http://" + address + path)
		if err != nil {
			return err.Error()
		}
		defer response.Body.Close()
		return fmt.Sprintf("%d %s", response.StatusCode, must(io.ReadAll(response.Body)))
	}
}

func TestRun_SetsUpServesAndDrains(t *testing.T) {
	t.Parallel()
	shop, ctx := newApp(t, startMesh(t)), testContext(t)
	log, proceed, setups := recordLog(shop), make(chan struct{}), make(chan context.Context, 3)
	load := app.Setup(func(ctx context.Context) error {
		setups <- ctx
		<-proceed
		return nil
	})
	embed := app.NewResultStage[order, int](shop, "embed", keepResults)
	embed.Work(func(ctx context.Context, _ order) (int, error) {
		app.Logger(ctx).InfoContext(ctx, "started")
		<-proceed
		return len(setups), errors.Join(ctx.Err(), (<-setups).Err())
	}, load)
	app.NewResultStage[order, int](shop, "rank").Work(maxRetries, load)
	app.NewResultStage[order, int](shop, "other").Work(maxRetries, app.Setup(func(context.Context) error { return errors.New("no GPU") }))
	wantText(t, shop.Run(ctx, app.Only("other")), "failed to set up the stage shop.other: no GPU")
	handle := must(embed.Enqueue(ctx, "run", order{}))

	running, stop := context.WithCancel(ctx)
	defer stop()
	ready, stopped := make(chan struct{}), make(chan error, 1)
	go func() {
		stopped <- shop.Run(running, app.Only("embed", "rank"), app.Health("127.0.0.1:0"), app.OnReady(func() { close(ready) }))
	}()
	probe := log.prober(t)
	wantText(t, probe("/healthz")+probe("/readyz"), "200 ok\n503 starting")
	wantText(t, must(handle.Status(ctx)).State, "ready")
	proceed <- struct{}{}
	<-ready
	log.await(t, "started")
	wantText(t, probe("/healthz")+probe("/readyz"), "200 ok\n200 ok")
	stop()
	log.await(t, "worker is draining")
	wantText(t, probe("/healthz")+probe("/readyz"), "200 ok\n503 draining")
	close(proceed)
	if err := <-stopped; err != nil {
		t.Error(err)
	}
	wantResult(t, handle, 1)
}

func awaitCancellation(ctx context.Context, _ order) error {
	child, cancel := context.WithCancel(ctx)
	defer cancel()
	<-child.Done()
	return child.Err()
}

func awaitRelease(release <-chan struct{}) { <-release }

func TestRun_TimeoutRecordsStack(t *testing.T) {
	t.Parallel()
	mesh, ctx, shop := startMesh(t), testContext(t), app.New("shop")
	log, release := recordLog(shop), make(chan struct{})
	defer close(release)
	queue := shop.Queue("shared", keepResults, client.Timeout(500*time.Millisecond), client.MaxRetries(1))
	polite, hung := app.NewJob[order](queue, "polite"), app.NewJob[order](queue, "hung")
	polite.Work(awaitCancellation)
	hung.Work(func(context.Context, order) error { awaitRelease(release); return nil }, app.Concurrency(1))
	mesh.Serve(shop, app.Health("127.0.0.1:0"))
	probe := log.prober(t)
	wantText(t, probe("/readyz"), "200 ok")
	for function, handle := range map[string]*app.Handle[app.NoResult]{
		"awaitCancellation": must(polite.Enqueue(ctx, order{})),
		"awaitRelease":      must(hung.Enqueue(ctx, order{})),
	} {
		_, err := handle.Result(ctx)
		wantText(t, err, "dead-lettered (timeout)")
		wantText(t, must(handle.Status(ctx)).Stack, function)
	}
	wantText(t, log.await(t, "handler failed"), "context deadline exceeded")
	wantText(t, probe("/healthz"), "503", "all handlers of shop.hung")
}

func TestRun_LogsDeliveryFields(t *testing.T) {
	t.Parallel()
	const traceID = "0af7651916cd43dd8448eb211c80319c"
	mesh, shop := startMesh(t), app.New("shop")
	log, parse := recordLog(shop), app.NewStage[order](shop, "parse")
	parse.Work(func(ctx context.Context, _ order) error {
		app.Logger(ctx).Info("plain")
		app.Logger(ctx).InfoContext(ctx, "with context")
		shop.Logger.WithGroup("db").With("table", "orders").InfoContext(ctx, "library")
		return client.Reject(errors.New("no"))
	})
	mesh.Serve(shop)
	handle := must(parse.Enqueue(t.Context(), "run", order{}, client.Header("traceparent", "00-"+traceID+"-b7ad6b7169203331-01")))
	id := strings.TrimPrefix(handle.ID, "queue.run.shop.parse.")
	for _, text := range []string{"plain", "with context", "db.table=orders", "message is dead-lettered"} {
		line := log.await(t, text)
		for _, field := range []string{" execution=run", " stage=shop.parse", " message_id=" + id, " trace_id=" + traceID} {
			if strings.Count(line, field) != 1 {
				t.Errorf("got %s, want %s once", line, field)
			}
		}
	}
}

func TestRun_LogsNoControlCharacters(t *testing.T) {
	t.Parallel()
	mesh, shop := startMesh(t), app.New("shop")
	log := recordLog(shop)
	app.NewStage[order](shop, "parse").Work(func(context.Context, order) error { return errors.New("\x1b[2J\u009b") })
	mesh.Serve(shop)
	for payload, text := range map[string]string{`{"id":1}`: "handler failed", `{"\u001b[2J\u009b":1}`: "handing it back"} {
		must(mesh.Connect().Publish(t.Context(), client.Queue("run", "shop.parse"), []byte(payload)))
		if line := log.await(t, text); strings.ContainsFunc(line, unicode.IsControl) || !strings.Contains(line, "[2J") {
			t.Errorf("got %q, want the error without control characters", line)
		}
	}
}

func TestRun_LogsFieldsOfCancelledDelivery(t *testing.T) {
	t.Parallel()
	const traceID = "0af7651916cd43dd8448eb211c80319c"
	mesh, shop := startMesh(t), app.New("shop")
	log, parse := recordLog(shop), app.NewStage[order](shop, "parse")
	parse.Work(func(ctx context.Context, _ order) error {
		app.Logger(ctx).Info("parsing")
		<-ctx.Done()
		return ctx.Err()
	})
	mesh.Serve(shop)
	handle := must(parse.Enqueue(t.Context(), "run", order{}, client.Header("traceparent", "00-"+traceID+"-b7ad6b7169203331-01")))
	log.await(t, "parsing")
	if err := handle.Cancel(t.Context()); err != nil {
		t.Fatal(err)
	}
	wantText(t, log.await(t, "cancelling the handler"), " execution=run", " stage=shop.parse", " message_id=", " trace_id="+traceID)
}

// The test signals its own process, so it cannot run in parallel. The subprocess dies before the worker's signal arrives.
func TestRun_RequeuesHandlerWhoseSubprocessGotTheSignal(t *testing.T) {
	mesh, ctx := startMesh(t), testContext(t)
	shop := newApp(t, mesh)
	convert := app.NewResultJob[order, int](shop, "convert", keepResults, client.MaxRetries(1))
	signaled := make(chan struct{}, 1)
	convert.Work(func(context.Context, order) (int, error) {
		err := exec.Command("sh", "-c", "kill -TERM $$").Run()
		select {
		case signaled <- struct{}{}:
			time.AfterFunc(20*time.Millisecond, func() { must(os.FindProcess(os.Getpid())).Signal(syscall.SIGTERM) })
		default: // a second signal could arrive after Run has returned
		}
		return 0, err
	})
	handle := must(convert.Enqueue(ctx, order{}))
	if err := errors.Join(shop.Run(ctx), ctx.Err()); err != nil {
		t.Fatal(err)
	}
	convert.Work(func(ctx context.Context, _ order) (int, error) { return app.Delivery(ctx).Attempt, nil })
	mesh.Serve(shop)
	wantResult(t, handle, 1)
}
