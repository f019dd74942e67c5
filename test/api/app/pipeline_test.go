package app_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/blob"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type page struct {
	URL  string `json:"url"`
	Text string `json:"text"`
}

func echoID(_ context.Context, o order) (int, error) {
	if o.ID < 0 {
		return 0, client.Reject(errors.New("negative id"))
	}
	return o.ID, nil
}

// scaleSum multiplies the sum of the results by the id. It ignores the errors of the iteration.
func scaleSum(ctx context.Context, o order, results app.Results[int]) (sum int, _ error) {
	for n := range results.All(ctx) {
		sum += n
	}
	return sum * o.ID, nil
}

func TestAfter_NestsConcurrentJoins(t *testing.T) {
	t.Parallel()
	mesh, ctx, shop := startMesh(t), testContext(t), app.New(strings.Repeat("a", 64))
	split, leaf, scale := app.NewStage[order](shop, "split"), app.NewResultStage[order, int](shop, "leaf"), app.NewJoinStage[order, int, int](shop, "scale")
	emitOne := func(ctx context.Context) error { return leaf.Emit(ctx, order{ID: 1}) }
	nest := func(ctx context.Context) error {
		return errors.Join(scale.After(ctx, order{ID: 10}, emitOne), emitOne(ctx))
	}
	split.Work(func(ctx context.Context, _ order) error {
		errs := make(chan error)
		for _, factor := range []int{10, 10000} {
			go func() { errs <- scale.After(ctx, order{ID: factor}, nest) }()
		}
		wantText(t, scale.After(ctx, order{ID: 7}, func(ctx context.Context) error { return errors.Join(nest(ctx), io.EOF) }), "EOF")
		wantText(t, scale.After(ctx, order{ID: 7}, nest, client.Delay(time.Second)), "UNSUPPORTED")
		return errors.Join(emitOne(ctx), <-errs, <-errs)
	})
	leaf.Work(echoID)
	scale.Work(scaleSum)
	mesh.Serve(shop)
	run := must(scale.StartAfter(ctx, order{ID: 2}, []app.Input{split.Input(order{})}))
	wantResult(t, scale.Execution(run.ID), 220222)
	wantResult(t, must(run.Rerun(ctx)), 220222)
	wantResult(t, must(scale.StartAfter(ctx, order{ID: 2}, nil)), 0)
	wantResult(t, must(leaf.Start(ctx, order{ID: 5})), 5)
}

func TestScheduleAfter_GivesResultsToFinalStage(t *testing.T) {
	t.Parallel()
	mesh, ctx, shop, runs := startMesh(t), testContext(t), app.New("shop"), make(chan string, 1)
	leaf, scale := app.NewResultStage[order, int](shop, "leaf"), app.NewJoinStage[order, int, int](shop, "scale")
	leaf.Work(func(ctx context.Context, o order) (int, error) {
		select {
		case runs <- app.Delivery(ctx).Execution:
		default:
		}
		return o.ID, nil
	})
	scale.Work(scaleSum)
	scale.ScheduleAfter(app.Cron{Expression: "* * * * * *"}, order{ID: 10}, leaf.Input(order{ID: 3}))
	mesh.Serve(shop)
	select {
	case id := <-runs:
		wantResult(t, scale.Execution(id), 30)
	case <-ctx.Done():
		t.Fatal("got no scheduled run")
	}
}

func TestEmit_GivesJoinStageNoResults(t *testing.T) {
	t.Parallel()
	mesh, ctx, shop := startMesh(t), testContext(t), app.New("shop")
	split, count := app.NewStage[order](shop, "split"), app.NewJoinStage[order, int, int](shop, "count")
	split.Work(func(ctx context.Context, o order) error { return count.Emit(ctx, o) })
	count.Work(func(ctx context.Context, o order, results app.Results[int]) (int, error) {
		sum, err := scaleSum(ctx, order{ID: 1}, results)
		return o.ID + 10*results.Count + sum, err
	})
	mesh.Serve(shop)
	wantResult(t, must(count.StartAfter(ctx, order{}, []app.Input{split.Input(order{ID: 3})})), 13)
}

func TestEmit_FromGoroutineIsStoredOrReported(t *testing.T) {
	t.Parallel()
	mesh, ctx, shop, ended := startMesh(t), testContext(t), app.New("shop"), make(chan context.Context, 1)
	log, split, leaf, scale := recordLog(shop), app.NewStage[order](shop, "split"), app.NewResultStage[order, int](shop, "leaf"), app.NewJoinStage[order, int, int](shop, "scale")
	split.Work(func(ctx context.Context, _ order) error {
		var emitting sync.WaitGroup
		for range 10 {
			emitting.Go(func() { leaf.Emit(ctx, order{ID: 1}) })
		}
		emitting.Wait()
		ended <- ctx
		return nil
	})
	leaf.Work(echoID)
	scale.Work(scaleSum)
	mesh.Serve(shop)
	wantResult(t, must(scale.StartAfter(ctx, order{ID: 1}, []app.Input{split.Input(order{})})), 10)
	late := <-ended
	if err := errors.Join(leaf.Emit(late, order{}), scale.Emit(late, order{}), scale.EmitOn(late, client.Signal{Name: "a"}, order{})); err != nil {
		t.Fatal(err)
	}
	wantText(t, log.await(t, "emitted after its handler had returned"), "level=ERROR", "stage=shop.split")
	if got := must(shop.Execution(app.Delivery(late).Execution).Status(ctx)); got.State != protocol.ExecutionSucceeded || got.Failed != 3 {
		t.Errorf("got %+v, want a success that reports 3 failed items", got)
	}
}

func TestExecution_ReportsCauseAndResumesAfterSkip(t *testing.T) {
	t.Parallel()
	mesh, ctx, shop := startMesh(t), testContext(t), app.New("shop")
	leaf, report := app.NewResultStage[order, int](shop, "leaf"), app.NewJoinStage[order, int, string](shop, "report")
	leaf.Work(echoID)
	report.Work(func(ctx context.Context, _ order, results app.Results[int]) (text string, _ error) {
		for item := range results.Items(ctx) {
			text = fmt.Sprint(item, results.Count, results.Skipped)
		}
		return text, nil
	})
	idle := app.NewStage[order](shop, "idle")
	mesh.Serve(shop)
	inputs := []app.Input{leaf.Input(order{ID: 4}), leaf.Input(order{ID: -1})}
	run := must(report.StartAfter(ctx, order{}, inputs))
	_, err := run.Result(ctx)
	wantText(t, err, "FUNCTION_FAILED", "negative id")
	failure, ok := errors.AsType[*client.ExecutionError](err)
	if !ok || failure.Status.Reason != protocol.EndFailedItems {
		t.Fatalf("got %#v, want an ExecutionError with failed items", err)
	}
	if err := run.Skip(ctx, failure.Status.Failures[0].MessageID); err != nil {
		t.Fatal(err)
	}
	wantResult(t, must(report.StartAfter(ctx, order{}, inputs, app.ExecutionID(run.ID))), "{leaf 4} 1 1")
	_, err = shop.Start(ctx, nil, app.ExecutionID(run.ID))
	wantText(t, err, "CONFLICT")
	_, err = must(idle.Start(ctx, order{}, app.Deadline(time.Microsecond))).Result(ctx)
	wantText(t, err, "CONFLICT", "deadline")
}

func TestResults_NeverSucceedOnPartialData(t *testing.T) {
	t.Parallel()
	mesh, ctx, shop := startMesh(t), testContext(t), app.New("shop")
	title := app.NewResultStage[order, string](shop, "title")
	scale := app.NewJoinStage[order, int, int](shop, "scale", client.IncompatibleGrace(time.Millisecond))
	title.Work(func(_ context.Context, o order) (string, error) { return strings.Repeat("x", o.ID), nil })
	scale.Work(scaleSum)
	shop.Use(func(ctx context.Context, _ app.Invocation, next func(context.Context) error) error {
		next(ctx)
		return nil
	})
	mesh.Serve(shop)
	must(mesh.Connect().Publish(ctx, client.Queue("direct", "shop.scale"), nil))
	wantText(t, mesh.AwaitDeadLetters(1)[0].Error, "send it with After")
	for size, want := range map[int]string{1: "cannot decode a result of the stage shop.title", 300 << 10: "blob store"} {
		_, err := must(scale.StartAfter(ctx, order{}, []app.Input{title.Input(order{ID: size})})).Result(ctx)
		wantText(t, err, "FUNCTION_FAILED", want)
	}
}

func TestResult_FailsRunOnlyIfItIsRead(t *testing.T) {
	t.Parallel()
	mesh, ctx, shop := startMesh(t), testContext(t), app.New("shop")
	save, split := app.NewResultStage[order, any](shop, "save"), app.NewStage[order](shop, "split")
	notify, count := app.NewResultStage[order, int](shop, "notify"), app.NewJoinStage[order, any, int](shop, "count")
	unusable := []any{make(chan int), strings.Repeat("x", 300<<10)}
	save.Work(func(_ context.Context, o order) (any, error) { return unusable[o.ID], nil })
	split.Work(func(ctx context.Context, o order) error {
		return notify.After(ctx, o, func(ctx context.Context) error { return save.Emit(ctx, o) })
	})
	notify.Work(echoID)
	count.Work(func(_ context.Context, _ order, results app.Results[any]) (int, error) { return results.Count, nil })
	mesh.Serve(shop)
	for id := range unusable {
		inputs := []app.Input{save.Input(order{ID: id})}
		wantResult(t, must(notify.StartAfter(ctx, order{ID: 7}, inputs)), 7)
		wantResult(t, must(count.StartAfter(ctx, order{}, []app.Input{split.Input(order{ID: id})})), 1)
		_, joinErr := must(count.StartAfter(ctx, order{}, inputs)).Result(ctx)
		_, runErr := must(save.Start(ctx, order{ID: id})).Result(ctx)
		wantText(t, fmt.Sprint(protocol.CodeOf(joinErr), ",", protocol.CodeOf(runErr)), "FUNCTION_FAILED,FUNCTION_FAILED")
	}
}

// The pages form a ring. Most results stay inline and fill several pages of results.
func TestBlobs_CarryCrawlWithOnceKeys(t *testing.T) {
	t.Parallel()
	const pages, inline = 80, 60000
	mesh, ctx, shop, large := startMesh(t), testContext(t), app.New("shop"), strings.Repeat("x", 3<<20)
	shop.Blobs = must(blob.OpenDir(t.TempDir()))
	fetch := app.NewResultStage[page, string](shop, "fetch", client.OnceField("url"), client.GroupField("url"))
	concat := app.NewJoinStage[page, string, string](shop, "concat")
	fetch.Work(func(ctx context.Context, p page) (string, error) {
		if group := app.Delivery(ctx).Group; group != p.URL {
			t.Errorf("got the group %q, want %q", group, p.URL)
		}
		next := page{URL: strings.Repeat("u", len(p.URL)%pages+1), Text: large[:inline]}
		if next.URL == "uu" {
			next.Text = p.Text
		}
		return p.Text, fetch.Emit(ctx, next)
	})
	concat.Work(func(ctx context.Context, p page, texts app.Results[string]) (string, error) {
		all := []byte(p.Text)
		for text := range app.ResultsOf(ctx, texts, fetch) {
			all = append(all, text...)
		}
		return string(all), nil
	})
	mesh.Serve(shop)
	run := must(concat.StartAfter(ctx, page{Text: large[:inline]}, []app.Input{fetch.Input(page{URL: "u", Text: large})}))
	if got, want := len(must(run.Result(ctx))), 2*len(large)+(pages-1)*inline; got != want {
		t.Errorf("got %d bytes, want %d", got, want)
	}
	_, err := app.NewStage[page](newApp(t, mesh), "fetch").Start(ctx, page{Text: large})
	wantText(t, err, "PAYLOAD_TOO_LARGE", "App.Blobs")
}

// flakyStore fails its nth call.
type flakyStore struct {
	blob.Store

	n     int64
	calls atomic.Int64
}

func (s *flakyStore) Put(ctx context.Context, name string, data []byte) error {
	if s.calls.Add(1) == s.n {
		return io.ErrClosedPipe
	}
	return s.Store.Put(ctx, name, data)
}

func (s *flakyStore) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	if s.calls.Add(1) == s.n {
		return nil, io.ErrClosedPipe
	}
	return s.Store.Get(ctx, name)
}

func TestBlobs_OutageConsumesNoAttempt(t *testing.T) {
	t.Parallel()
	mesh, ctx, want := startMesh(t), testContext(t), page{Text: strings.Repeat("x", 70000)}
	enqueue := func(failingCall int64) (*app.Handle[page], error) {
		shop := app.New(fmt.Sprint("shop", failingCall))
		shop.Blobs = &flakyStore{Store: must(blob.OpenDir(t.TempDir())), n: failingCall}
		echo := app.NewResultJob[page, page](shop, "echo", keepResults, client.MaxRetries(1))
		echo.Work(func(_ context.Context, p page) (page, error) { return p, nil })
		mesh.Serve(shop)
		return echo.Enqueue(ctx, want)
	}
	_, err := enqueue(1)
	wantText(t, protocol.CodeOf(err), "UNAVAILABLE")
	failedRead, failedWrite := must(enqueue(2)), must(enqueue(3))
	wantResult(t, failedRead, want)
	wantResult(t, failedWrite, want)
}

// readOnlyStore fails its first refusals writes.
type readOnlyStore struct {
	blob.Store

	refusals atomic.Int64
}

func (s *readOnlyStore) Put(ctx context.Context, name string, data []byte) error {
	if s.refusals.Add(-1) >= 0 {
		return os.ErrPermission
	}
	return s.Store.Put(ctx, name, data)
}

func TestBlobs_FailedUploadDoesNotRepeatHandler(t *testing.T) {
	t.Parallel()
	mesh, ctx, large := startMesh(t), testContext(t), page{Text: strings.Repeat("x", 100000)}
	const (
		returns = iota
		emits
		enqueues
	)
	for i, c := range []struct {
		action, refusals int
		want             protocol.Code
	}{
		{returns, 2, ""}, {emits, 2, ""},
		{returns, 1000, protocol.CodeFunctionFailed}, {emits, 1000, protocol.CodeFunctionFailed}, {enqueues, 1000, protocol.CodeFunctionFailed},
	} {
		shop, store, runs := app.New(fmt.Sprint("shop", i)), &readOnlyStore{Store: must(blob.OpenDir(t.TempDir()))}, new(atomic.Int64)
		shop.Blobs = store
		store.refusals.Store(int64(c.refusals))
		timeout := map[bool]time.Duration{true: time.Minute, false: 700 * time.Millisecond}[c.want == ""]
		next, first := app.NewStage[page](shop, "next"), app.NewResultStage[order, page](shop, "first", client.MaxRetries(1), client.Timeout(timeout))
		next.Work(func(context.Context, page) error { return nil })
		first.Work(func(ctx context.Context, _ order) (_ page, err error) {
			runs.Add(1)
			switch c.action {
			case returns:
				return large, nil
			case emits:
				err = next.Emit(ctx, large)
			default:
				_, err = next.Enqueue(ctx, "other", large)
			}
			return page{}, err
		})
		mesh.Serve(shop)
		_, err := must(first.Start(ctx, order{})).Result(ctx)
		if protocol.CodeOf(err) != c.want || runs.Load() != 1 || err != nil && !strings.Contains(err.Error(), "blob store") {
			t.Errorf("%+v: got %v after %d runs, want one run", c, err, runs.Load())
		}
	}
}

func TestBlobs_CarryManyMediumValues(t *testing.T) {
	t.Parallel()
	mesh, ctx, shop, medium := startMesh(t), testContext(t), app.New("shop"), page{Text: strings.Repeat("x", 60000)}
	dir := t.TempDir()
	shop.Blobs = must(blob.OpenDir(dir))
	split, size, scale := app.NewStage[order](shop, "split"), app.NewResultStage[page, int](shop, "size"), app.NewJoinStage[order, int, int](shop, "scale")
	split.Work(func(ctx context.Context, _ order) (err error) {
		for range 80 {
			err = errors.Join(err, size.Emit(ctx, medium))
		}
		wantText(t, scale.After(ctx, order{}, func(ctx context.Context) error {
			return errors.Join(size.Emit(ctx, medium), size.Emit(ctx, page{Text: medium.Text + "dropped"}), io.EOF)
		}), "EOF")
		return err
	})
	size.Work(func(_ context.Context, p page) (int, error) { return len(p.Text), nil })
	scale.Work(scaleSum)
	mesh.Serve(shop)
	wantResult(t, must(scale.StartAfter(ctx, order{ID: 1}, []app.Input{split.Input(order{})})), 80*60000)
	wantResult(t, must(scale.StartAfter(ctx, order{ID: 1}, slices.Repeat([]app.Input{size.Input(medium)}, 20))), 20*60000)
	if got := len(must(os.ReadDir(dir))); got != 1 {
		t.Errorf("got %d blobs, want 1", got)
	}
}

func TestAfter_FailsHandlerThatReturnsEarly(t *testing.T) {
	t.Parallel()
	mesh, ctx, shop := startMesh(t), testContext(t), app.New("shop")
	split := app.NewStage[order](shop, "split", client.MaxRetries(1))
	split.Work(func(ctx context.Context, o order) error {
		began := make(chan error)
		go split.After(ctx, o, func(ctx context.Context) error {
			close(began)
			<-ctx.Done()
			return nil
		})
		return <-began
	})
	mesh.Serve(shop)
	_, err := must(split.Start(ctx, order{})).Result(ctx)
	wantText(t, err, "FUNCTION_FAILED", "wait for its goroutines")
}
