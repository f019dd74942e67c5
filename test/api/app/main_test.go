package app_test

import (
	"context"
	"fmt"
	"os"
	"testing"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/waybilltest"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

func startMesh(t *testing.T) *waybilltest.Mesh {
	t.Helper()
	if err := os.Setenv("WAYBILL_PROGRAM", harness.Binary(t)); err != nil { //nolint:usetesting // parallel tests set the same value
		t.Fatal(err)
	}
	return waybilltest.Start(t)
}

type order struct {
	ID int `json:"id"`
}

// succeeds returns a function that fails the test if a call's second result is an error.
func succeeds(t *testing.T) func(any, error) {
	return func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
}

func TestMiddleware_WrapsDeliveriesAndJobsInOrder(t *testing.T) {
	t.Parallel()
	annotate := func(name string) client.Middleware {
		return func(next client.Handler) client.Handler {
			return func(ctx context.Context, d *client.Delivery) error {
				return client.Reject(fmt.Errorf("%s[%s%s] %w", name, d.Route, d.Function, next(ctx, d)))
			}
		}
	}
	mesh := startMesh(t)
	c, ctx, ok := mesh.Connect(client.Use(annotate("a"), annotate("b")), client.Use(annotate("c"))), t.Context(), succeeds(t)
	ok(c.Work(ctx, "run", "orders", func(context.Context, *client.Delivery) error { return context.Canceled }))
	ok(c.Handle(ctx, c.Namespace(), "price", func(context.Context, []byte) ([]byte, error) { return nil, context.Canceled }))
	ok(c.Publish(ctx, client.Queue("run", "orders"), nil))
	ok(c.Enqueue(ctx, "default", "price", []byte("{}")))
	for _, dead := range mesh.AwaitDeadLetters(2) {
		source := "price"
		if dead.Execution == "run" {
			source = "orders"
		}
		if want := fmt.Sprintf("a[%s] b[%[1]s] c[%[1]s] context canceled", source); dead.Error != want {
			t.Errorf("got the error %q, want %q", dead.Error, want)
		}
	}
}
