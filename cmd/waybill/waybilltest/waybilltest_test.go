package waybilltest_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/waybill-mq/waybill/cmd/waybill/waybilltest"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/typed"
)

// The SDK's module cannot depend on the server, so its typed API and middleware are tested here.

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

type order struct {
	ID int `json:"id"`
}

const (
	orders  typed.Route[order]         = "orders"
	shipped typed.Topic[order]         = "shipped"
	price   typed.Function[order, int] = "price"
)

// succeeds returns a function that fails the test if a call's second result is an error.
func succeeds(t *testing.T) func(any, error) {
	return func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
}

func TestTyped_PassesValuesThroughRouteTopicAndJob(t *testing.T) {
	t.Parallel()
	c, ctx, ok := waybilltest.Start(t).Connect(client.Namespace("shop")), t.Context(), succeeds(t)
	listened, priced := make(chan order, 1), make(chan order, 1)
	ok(orders.Work(ctx, c, "run", func(ctx context.Context, _ *client.Delivery, o order) error {
		_, err := shipped.Publish(ctx, c, o)
		return err
	}))
	ok(shipped.Listen(ctx, c, func(_ context.Context, _ *client.Delivery, o order) error {
		listened <- o
		return nil
	}))
	ok(shipped.Observe(ctx, c, func(ctx context.Context, _ *client.Delivery, o order) error {
		_, err := price.Enqueue(ctx, c, "default", o)
		return err
	}))
	ok(price.Handle(ctx, c, func(ctx context.Context, o order) (int, error) {
		if client.JobFromContext(ctx) != nil {
			priced <- o
		}
		return 10 * o.ID, nil
	}))
	ok(orders.Publish(ctx, c, "run", order{ID: 7}))
	if a, b := <-listened, <-priced; a.ID != 7 || b.ID != 7 {
		t.Errorf("the listener got %v and the job got %v, want order 7", a, b)
	}
	if got, err := price.Call(ctx, c, order{ID: 3}); got != 30 || err != nil {
		t.Errorf("Call returned %d, %v; want 30", got, err)
	}
}

func TestTyped_RefusesMalformedValues(t *testing.T) {
	t.Parallel()
	mesh := waybilltest.Start(t)
	c, ctx, ok := mesh.Connect(), t.Context(), succeeds(t)
	ok(orders.Work(ctx, c, "run", func(context.Context, *client.Delivery, order) error { return nil }))
	ok(price.Handle(ctx, c, func(context.Context, order) (int, error) { return 1, nil }))
	const malformed = `{"id":"seven"}`
	ok(c.Publish(ctx, client.Queue("run", "orders"), []byte(malformed)))
	ok(c.Enqueue(ctx, "default", "price", []byte(malformed)))
	for _, dead := range mesh.AwaitDeadLetters(2) {
		if dead.Attempts != 1 || string(dead.Payload) != malformed || !strings.Contains(dead.Error, "cannot decode") {
			t.Errorf("got %+v, want a decoding error after one attempt", dead)
		}
	}
	code := func(_ any, err error) protocol.Code { return protocol.CodeOf(err) }
	for name, tc := range map[string]struct{ got, want protocol.Code }{
		"wrong input":   {code(typed.Function[string, int]("price").Call(ctx, c, "x")), protocol.CodeInvalidArgs},
		"wrong output":  {code(typed.Function[order, string]("price").Call(ctx, c, order{})), protocol.CodeFunctionFailed},
		"not encodable": {code(typed.Route[func()]("orders").Publish(ctx, c, "run", func() {})), protocol.CodeInvalidArgs},
		"nil handler":   {code(orders.Work(ctx, c, "run", nil)), protocol.CodeInvalidArgs},
	} {
		if tc.got != tc.want {
			t.Errorf("%s: got %q, want %q", name, tc.got, tc.want)
		}
	}
}

func TestTyped_JobKeepsResult(t *testing.T) {
	t.Parallel()
	const invert typed.Function[float64, float64] = "invert"
	c, ctx, ok := waybilltest.Start(t).Connect(), t.Context(), succeeds(t)
	ok(c.Define(ctx, "math", client.ResultTTL(time.Hour)))
	ok(invert.Handle(ctx, c, func(_ context.Context, x float64) (float64, error) { return 1 / x, nil }))
	for input, want := range map[float64]string{4: "0.25", 0: ""} { // JSON has no infinity
		receipt, err := invert.Enqueue(ctx, c, "math", input)
		ok(receipt, err)
		got, err := c.WaitMessage(ctx, receipt.Handle)
		if err != nil || got.State != "succeeded" || string(got.Result) != want || (got.ResultError != "") != (want == "") {
			t.Errorf("input %v: got %+v, %v; want success with the result %q, or else a ResultError", input, got, err, want)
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
	mesh := waybilltest.Start(t)
	c, ctx, ok := mesh.Connect(client.Use(annotate("a"), annotate("b")), client.Use(annotate("c"))), t.Context(), succeeds(t)
	ok(orders.Work(ctx, c, "run", func(context.Context, *client.Delivery, order) error { return context.Canceled }))
	ok(price.Handle(ctx, c, func(context.Context, order) (int, error) { return 0, context.Canceled }))
	ok(orders.Publish(ctx, c, "run", order{}))
	ok(price.Enqueue(ctx, c, "default", order{}))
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
