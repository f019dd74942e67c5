package app_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"os"
	"text/template"
	"time"

	"github.com/waybill-mq/waybill/pkg/app"
	"github.com/waybill-mq/waybill/pkg/client"
)

type Invoice struct {
	Order  int    `json:"order"`
	Locale string `json:"locale,omitzero"`
}

func (in Invoice) Validate() error {
	if in.Order == 0 {
		return errors.New("order is required")
	}
	return nil
}

type Page struct {
	URL   string `json:"url"`
	Depth int    `json:"depth"`
}

var (
	shop  = app.New("shop")
	send  = app.NewJob[Invoice](shop, "send", client.MaxRetries(5))
	crawl = app.NewStage[Page](shop, "crawl", client.Timeout(time.Minute), client.MaxFailed(10))
)

func ExampleApp_Run() {
	shop := app.New("shop")
	send := app.NewJob[Invoice](shop, "send", client.MaxRetries(5))
	send.Work(func(ctx context.Context, in Invoice) error {
		app.Logger(ctx).Info("sending an invoice", "order", in.Order)
		return nil
	})
	if err := shop.Run(context.Background(), app.Health(":8080")); err != nil {
		log.Fatal(err)
	}
}

// This program has no handler for the job, so its worker can be written in any language.
func ExampleNewResultJob() {
	ctx := context.Background()
	render := app.NewResultJob[Invoice, []byte](shop, "render", client.ResultTTL(time.Hour))
	handle, err := render.Enqueue(ctx, Invoice{Order: 7}, client.UniqueKey("invoice-7"))
	if err != nil {
		log.Fatal(err)
	}
	pdf, err := handle.Result(ctx) // in another process: render.Handle(handle.ID).Result(ctx)
	log.Println(len(pdf), err)
}

// A stage can emit to any stage, including itself.
func ExampleResultStage_Emit() {
	crawl.Work(func(ctx context.Context, page Page) error {
		if page.Depth == 3 {
			return nil
		}
		return crawl.Emit(ctx, Page{URL: page.URL + "/next", Depth: page.Depth + 1})
	})
}

// Each page gets a join, which adds up the sizes of its images.
func ExampleJoinStage_After() {
	measure := app.NewResultStage[Page, int](shop, "measure")
	weigh := app.NewJoinStage[Page, int, int](shop, "weigh")
	crawl.Work(func(ctx context.Context, page Page) error {
		return weigh.After(ctx, page, func(ctx context.Context) error {
			return measure.Emit(ctx, Page{URL: page.URL + "/logo.png"})
		})
	})
	weigh.Work(func(ctx context.Context, _ Page, sizes app.Results[int]) (total int, _ error) {
		for size, err := range sizes.All(ctx) {
			if err != nil {
				return 0, err
			}
			total += size
		}
		return total, nil
	})
}

func ExampleJoinStage_StartAfter() {
	ctx := context.Background()
	report := app.NewJoinStage[struct{}, int, string](shop, "report")
	inputs := []app.Input{crawl.Input(Page{URL: "https://example.com"})}
	run, err := report.StartAfter(ctx, struct{}{}, inputs, app.Deadline(time.Hour), app.Resumable(24*time.Hour))
	if err != nil {
		log.Fatal(err)
	}
	text, err := run.Result(ctx) // in another process: report.Execution(run.ID).Result(ctx)
	if failure, ok := errors.AsType[*client.ExecutionError](err); ok {
		log.Fatal(failure.Status.Reason, failure.Status.Failures)
	}
	log.Println(text, err)
}

// The execution receives its input over time.
func ExampleJoinStage_CloseAfter() {
	ctx := context.Background()
	report := app.NewJoinStage[struct{}, int, string](shop, "report")
	if _, err := crawl.Enqueue(ctx, "run-1", Page{URL: "https://example.com"}); err != nil {
		log.Fatal(err)
	}
	run, err := report.CloseAfter(ctx, "run-1", struct{}{})
	if err != nil {
		log.Fatal(err)
	}
	log.Println(run.Result(ctx))
}

func ExampleOnEnd() {
	finished := app.NewJob[app.RunEnd](shop, "finished")
	finished.Work(func(ctx context.Context, end app.RunEnd) error {
		app.Logger(ctx).Info("a run has ended", "id", end.ID, "outcome", end.Outcome, "cause", end.Cause)
		return nil
	})
	if _, err := crawl.Start(context.Background(), Page{URL: "https://example.com"}, app.OnEnd(finished)); err != nil {
		log.Fatal(err)
	}
}

// Each page waits up to a day for an approval.
func ExampleJoinStage_EmitOn() {
	publish := app.NewJoinStage[Page, bool, bool](shop, "publish")
	crawl.Work(func(ctx context.Context, page Page) error {
		return publish.EmitOn(ctx, client.Signal{Name: "approval", Timeout: 24 * time.Hour}, page)
	})
	publish.Work(func(ctx context.Context, _ Page, approval app.Results[bool]) (bool, error) {
		for isApproved, err := range approval.All(ctx) {
			return isApproved, err
		}
		return false, nil // the wait has timed out
	})

	// Any process can send the signal, before or during the wait.
	if err := shop.Execution("run-1").Signal(context.Background(), "approval", true); err != nil {
		log.Fatal(err)
	}
}

// A unit test calls the handler directly, without a mesh.
func ExampleRecord() {
	followLink := func(ctx context.Context, page Page) error {
		return crawl.Emit(ctx, Page{URL: page.URL + "/next", Depth: page.Depth + 1})
	}
	ctx, recording := app.Record(context.Background())
	if err := followLink(ctx, Page{URL: "https://example.com"}); err != nil {
		log.Fatal(err)
	}
	fmt.Println(recording.Emitted[0].Name, recording.Emitted[0].Args)
	// Output: shop.crawl {https://example.com/next 1}
}

// At most four of these jobs run at once, in all workers together.
func ExampleApp_Queue() {
	printer := shop.Queue("printer", client.QueueConcurrency(4))
	label, letter := app.NewJob[Invoice](printer, "label"), app.NewJob[Invoice](printer, "letter")
	write := func(_ context.Context, in Invoice) error { return log.Output(1, in.Locale) }
	label.Work(write)
	letter.Work(write)
}

func ExampleSetup() {
	var letter *template.Template
	load := func(context.Context) (err error) {
		letter, err = template.ParseFiles("invoice.tmpl")
		return err
	}
	write := func(_ context.Context, in Invoice) error { return letter.Execute(os.Stdout, in) }
	send.Work(write, app.Setup(load), app.Concurrency(1))
}

func ExampleTx() {
	var tx *sql.Tx // the transaction that stores the order
	if _, err := send.EnqueueTx(context.Background(), app.Tx(tx.ExecContext), Invoice{Order: 7}); err != nil {
		log.Fatal(err)
	}
}

func ExampleApp_Use() {
	shop.Use(func(ctx context.Context, _ app.Invocation, next func(context.Context) error) error {
		start := time.Now()
		err := next(ctx)
		app.Logger(ctx).Info("handled", "duration", time.Since(start), "error", err)
		return err
	})
}

func ExampleLogHandler() {
	slog.SetDefault(slog.New(app.LogHandler(slog.NewJSONHandler(os.Stderr, nil))))
	send.Work(func(ctx context.Context, _ Invoice) error {
		slog.InfoContext(ctx, "sending an invoice") // has job, message_id and trace_id
		return nil
	})
}

func ExampleTopic() {
	paid := app.NewTopic[Invoice](shop, "invoices.paid")
	paid.Observer("receipt", client.MaxRetries(5)).Work(func(ctx context.Context, in Invoice) error {
		_, err := send.Enqueue(ctx, in)
		return err
	})

	// Once a worker has called shop.Run, any program can publish.
	if _, err := paid.Publish(context.Background(), Invoice{Order: 7}); err != nil {
		log.Fatal(err)
	}
}

func ExampleFunction() {
	price := app.NewFunction[Invoice, int](shop, "invoices::price")
	price.Work(func(_ context.Context, in Invoice) (int, error) { return 100 * in.Order, nil })

	// While a worker is in shop.Run, any program can call the function.
	cents, err := price.Call(context.Background(), Invoice{Order: 7})
	if err != nil {
		log.Fatal(err)
	}
	log.Print(cents)
}
