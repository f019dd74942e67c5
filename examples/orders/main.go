// Command orders is the first stage of a pipeline that continues in Python and TypeScript. It validates
// the orders that arrive over HTTP. README.md explains how to run the pipeline.
package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log"
	"os"
	"os/signal"
	"syscall"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/sdk/resource"
	"go.opentelemetry.io/otel/sdk/trace"

	"github.com/waybill-mq/waybill/pkg/client"
)

type order struct {
	ID       int    `json:"id"`
	Quantity int    `json:"quantity"`
	Country  string `json:"country"`
}

// The Python and TypeScript workers belong to the application "orders", whose name prefixes their routes.
const (
	validate = "orders.validate"
	charge   = "orders.charge"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx); err != nil {
		log.Fatal(err)
	}
}

// run validates orders until ctx is canceled.
func run(ctx context.Context) (err error) {
	if os.Getenv("OTEL_EXPORTER_OTLP_ENDPOINT") != "" {
		exporter, exportErr := otlptracehttp.New(ctx)
		if exportErr != nil {
			return exportErr
		}
		service := resource.NewSchemaless(attribute.String("service.name", "validator"))
		provider := trace.NewTracerProvider(trace.WithBatcher(exporter), trace.WithResource(service))
		defer func() { err = errors.Join(err, provider.Shutdown(context.WithoutCancel(ctx))) }()
		otel.SetTracerProvider(provider)
	}

	c, err := client.Connect(ctx, cmp.Or(os.Getenv("WAYBILL_NATS"), "nats://127.0.0.1:4222"))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close(context.WithoutCancel(ctx))) }()

	_, err = c.Work(ctx, "shop", validate, func(ctx context.Context, d *client.Delivery) error {
		var o order
		if err := json.Unmarshal(d.Data, &o); err != nil {
			return client.Reject(err)
		}
		if o.Quantity < 1 {
			return client.Reject(errors.New("the quantity must be at least 1"))
		}
		log.Printf("order %d is valid", o.ID)
		payload, err := json.Marshal(o)
		if err != nil {
			return err
		}
		// The handler's context carries the trace. The deduplication id makes a redelivery harmless.
		_, err = c.Publish(ctx, client.Queue("shop", charge), payload, client.DedupID(d.ID))
		return err
	})
	if err != nil {
		return err
	}
	log.Print("waiting for orders")
	<-ctx.Done()
	return nil
}
