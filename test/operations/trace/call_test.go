package trace_test

import (
	"context"
	"errors"
	"testing"

	otlp "go.opentelemetry.io/proto/otlp/trace/v1"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/test/harness"
)

func TestTracing_FunctionCallHasClientAndServerSpans(t *testing.T) {
	m := harness.Start(t)
	collector := harness.StartCollector(t)
	c := m.Connect(client.TracerProvider(harness.TracerProvider(t)))
	_, err := c.Handle(t.Context(), "app", "fail", func(context.Context, []byte) ([]byte, error) { return nil, errors.New("no stock") })
	if err != nil {
		t.Fatal(err)
	}
	ctx := tracing.Extract(t.Context(), tracing.Headers{protocol.HeaderTraceparent: {parent(appTrace, appSpan)}})
	if _, err := c.Call(ctx, "app", "fail", nil); protocol.CodeOf(err) != protocol.CodeFunctionFailed {
		t.Fatalf("got %v, want FUNCTION_FAILED", err)
	}
	wantParent := appSpan
	kinds := []otlp.Span_SpanKind{otlp.Span_SPAN_KIND_CLIENT, otlp.Span_SPAN_KIND_SERVER}
	for i, s := range collector.Await(t, 2, appTrace, "app/fail") {
		if s.GetKind() != kinds[i] || s.Parent != wantParent {
			t.Errorf("got a %v span with parent %s, want a %v span with parent %s", s.GetKind(), s.Parent, kinds[i], wantParent)
		}
		for key, want := range map[string]any{"rpc.system.name": "waybill", "rpc.method": "app/fail", "error.type": "FUNCTION_FAILED"} {
			if got := s.Attribute(key); got != want {
				t.Errorf("the %v span has %s %v, want %v", kinds[i], key, got, want)
			}
		}
		wantParent = s.ID
	}
}
