package app_test

import (
	"context"
	"errors"
	"io"
	"reflect"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func wantRecorded(t *testing.T, got []app.Recorded, want ...app.Recorded) {
	t.Helper()
	if !reflect.DeepEqual(got, want) { //nolint:govet // no compared value has an error
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestRecord_KeepsFollowUpsInTheirJoins(t *testing.T) {
	ctx, r := app.Record(t.Context())
	sum, approval := app.NewJoinStage[Page, int, int](app.New("shop"), "sum"), client.Signal{Name: "approval", Timeout: time.Hour}
	emit := func(ctx context.Context) error { return crawl.Emit(ctx, Page{URL: "a"}) }
	if err := errors.Join(
		crawl.Emit(ctx, Page{}, client.Priority(3)),
		sum.After(ctx, Page{Depth: 1}, func(ctx context.Context) error {
			return errors.Join(sum.After(ctx, Page{Depth: 2}, emit), sum.EmitOn(ctx, approval, Page{Depth: 3}))
		}),
		sum.Emit(ctx, Page{Depth: 4}),
		app.Delivery(ctx).SetProgress(50),
	); err != nil {
		t.Fatal(err)
	}
	if err := sum.After(ctx, Page{}, func(ctx context.Context) error { return errors.Join(emit(ctx), io.EOF) }); !errors.Is(err, io.EOF) {
		t.Errorf("got %v, want the error of the members", err)
	}
	wantRecorded(t, r.Emitted,
		app.Recorded{Name: "shop.crawl", Args: Page{}, Options: &client.Message{Priority: 3}},
		app.Recorded{Name: "shop.sum", Args: Page{Depth: 1}, Members: []app.Recorded{
			{Name: "shop.sum", Args: Page{Depth: 2}, Members: []app.Recorded{{Name: "shop.crawl", Args: Page{URL: "a"}}}},
			{Name: "shop.sum", Args: Page{Depth: 3}, Signal: approval},
		}},
		app.Recorded{Name: "shop.sum", Args: Page{Depth: 4}})
	if progress, followUps := string(r.Delivery.Progress()), r.Delivery.FollowUps(); progress != "50" || len(followUps) != 6 {
		t.Errorf("got the progress %q and the follow-ups %+v, want 50 and six", progress, followUps)
	}
}

func TestRecord_KeepsSendsWithoutConnecting(t *testing.T) {
	ctx, r := app.Record(t.Context())
	app.Logger(ctx).DebugContext(ctx, "sending")
	_, jobErr := send.Enqueue(ctx, Invoice{Order: 7})
	_, stageErr := crawl.Enqueue(ctx, "open", Page{})
	_, topicErr := app.NewTopic[int](shop, "paid").Publish(ctx, 7)
	_, startErr := crawl.StartAfter(ctx, Page{Depth: 1}, []app.Input{crawl.Input(Page{})}, app.ExecutionID("run"))
	if err := errors.Join(jobErr, stageErr, topicErr, startErr, shop.Execution("run").Signal(ctx, "approval", true)); err != nil {
		t.Fatal(err)
	}
	wantRecorded(t, r.Enqueued, app.Recorded{Name: "shop.send", Args: Invoice{Order: 7}}, app.Recorded{Name: "shop.crawl", Args: Page{}, Execution: "open"})
	wantRecorded(t, r.Published, app.Recorded{Name: "paid", Args: 7})
	wantRecorded(t, r.Started, app.Recorded{Name: "shop.crawl", Args: Page{Depth: 1}, Execution: "run", Members: []app.Recorded{{Name: "shop.crawl", Args: Page{}}}})
	wantRecorded(t, r.Signals, app.Recorded{Name: "approval", Args: true, Execution: "run"})
}

func TestRecord_RefusesWhatAWorkerRefuses(t *testing.T) {
	ctx, r := app.Record(t.Context())
	wantError(t, crawl.Emit(ctx, Page{URL: "\xff"}), protocol.CodeInvalidArgs, "not valid UTF-8")
	wantError(t, crawl.Emit(ctx, Page{URL: strings.Repeat("x", 2<<20)}), protocol.CodePayloadTooLarge, "App.Blobs")
	wantError(t, crawl.EmitOn(ctx, client.Signal{}, Page{}), protocol.CodeInvalidArgs, "invalid signal name")
	wantError(t, crawl.EmitOn(ctx, client.Signal{Name: "a"}, Page{}, client.Delay(time.Second)), protocol.CodeUnsupported, "a held message")
	_, err := send.Enqueue(ctx, Invoice{})
	wantError(t, err, protocol.CodeInvalidArgs, "order is required")
	_, err = shop.Execution("run").Result(ctx)
	wantError(t, err, protocol.CodeUnsupported, "waybilltest")
	r.Delivery.Route = ""
	wantError(t, crawl.Emit(ctx, Page{}), protocol.CodeUnsupported, "use Enqueue")
	wantRecorded(t, append(r.Emitted, r.Enqueued...))
}

func TestStart_GeneratesIDWithWholeNameOrNone(t *testing.T) {
	ctx, _ := app.Record(t.Context())
	for length, pattern := range map[int]string{1: "^a-", 27: "^a{27}-", 28: "^", 64: "^"} {
		run, err := app.New(strings.Repeat("a", length)).Start(ctx, nil)
		if want := pattern + "[0-9a-f-]{36}$"; err != nil || !regexp.MustCompile(want).MatchString(run.ID) {
			t.Errorf("got %+v and %v, want an id like %s", run, err, want)
		}
	}
}
