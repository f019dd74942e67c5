package trace_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"go.opentelemetry.io/otel/baggage"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/test/harness"
)

// unsampledClient returns a client whose sampler drops every trace.
func unsampledClient(m *harness.Mesh) *client.Client {
	return m.Connect(client.TracerProvider(sdk.NewTracerProvider(sdk.WithSampler(sdk.NeverSample()))))
}

// A publisher's decision not to sample binds the mesh, the worker and downstream publishes, even
// though their samplers keep everything.
func TestSampling_UnsampledDecisionPropagates(t *testing.T) {
	c := harness.StartCollector(t)
	t.Setenv("OTEL_BSP_SCHEDULE_DELAY", "100")
	m := harness.Start(t)
	f := &tracedRawClient{rawClient: startRawClient(t, m, "next"), c: c}
	spans := tracetest.NewSpanRecorder()
	worker := m.Connect(client.TracerProvider(sdk.NewTracerProvider(sdk.WithSpanProcessor(spans))))
	var traces sync.Map
	handle := func(ctx context.Context, d *client.Delivery) error {
		id := trace.SpanContextFromContext(ctx).TraceID()
		if _, isRepeated := traces.LoadOrStore(id, true); isRepeated {
			t.Errorf("got the trace id %s again, want a random one", id)
		}
		if sc := trace.SpanContextFromContext(ctx); !sc.IsValid() || sc.IsSampled() || d.Header(protocol.HeaderTraceparent) != "" {
			t.Errorf("attempt %d: got span context %v and headers %v, want unsampled", d.Attempt, sc, d.Headers())
		}
		if d.Attempt == 1 {
			return errors.New("not yet")
		}
		_, err := worker.Publish(ctx, client.Queue("next", "step"), []byte("on"))
		return err
	}
	if _, err := worker.Work(t.Context(), "declined", "step", handle, client.MaxRetries(3), client.Backoff(10*time.Millisecond)); err != nil {
		t.Fatal(err)
	}
	publish(t, t.Context(), unsampledClient(m), "declined")
	f.wantUnsampledDeliveries(t, nil)
	publishedWithoutTrace(t, f) // once this trace is exported, any span of the unsampled message would have been exported too
	if ended := spans.Ended(); len(ended) > 0 {
		t.Errorf("the worker made %d spans, the first %s", len(ended), ended[0].Name())
	}
	if all := f.c.All(); slices.ContainsFunc(all, func(s *harness.Span) bool { return s.Trace != all[0].Trace }) {
		t.Errorf("exported more than one trace: %v", all)
	}
}

// The sampling decision and baggage must reach workers even if the mesh creates no spans.
func TestSampling_PropagatesWhenMeshTracingIsOff(t *testing.T) {
	m := harness.Start(t)
	f := &tracedRawClient{rawClient: startRawClient(t, m, "next")}
	publish(t, t.Context(), unsampledClient(m), "next")
	f.wantUnsampledDeliveries(t, nil)
	tenant, err := baggage.Parse("tenant=a")
	if err != nil {
		t.Fatal(err)
	}
	publish(t, baggage.ContextWithBaggage(t.Context(), tenant), unsampledClient(m), "next")
	f.wantUnsampledDeliveries(t, []string{"tenant=a"})
}

func publish(t *testing.T, ctx context.Context, c *client.Client, execution string) { //nolint:revive // t comes first in all test helpers
	t.Helper()
	if _, err := c.Publish(ctx, client.Queue(execution, "step"), []byte("hello")); err != nil {
		t.Fatal(err)
	}
}

// wantUnsampledDeliveries receives two attempts of a message and checks that both are marked as
// unsampled.
func (f *tracedRawClient) wantUnsampledDeliveries(t *testing.T, want []string) {
	t.Helper()
	for _, outcome := range []protocol.Outcome{protocol.Failed, protocol.Acknowledged} {
		d := f.delivery(t)
		f.settle(t, d, outcome)
		checkUnsampled(t, d, want)
	}
}

func checkUnsampled(t *testing.T, d *nats.Msg, want []string) {
	t.Helper()
	if got := d.Header[protocol.HeaderTraceparent]; len(got) != 1 || !tracing.IsPlaceholder(tracing.Parent(d.Header)) {
		t.Errorf("unexpected delivery headers %v", d.Header)
	}
	if got := d.Header[protocol.HeaderBaggage]; !slices.Equal(got, want) {
		t.Errorf("got baggage %q, want %q", got, want)
	}
}
