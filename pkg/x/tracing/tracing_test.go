package tracing_test

import (
	"context"
	"strings"
	"testing"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"
	"go.opentelemetry.io/otel/trace/noop"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

const (
	traceID = "0af7651916cd43dd8448eb211c80319c"
	spanID  = "b7ad6b7169203331"
	parent  = "00-" + traceID + "-" + spanID + "-01"
)

func TestTracer_NoOverheadWithoutSDK(t *testing.T) {
	for what, p := range map[string]trace.TracerProvider{"the global one": otel.GetTracerProvider(), "a noop": noop.NewTracerProvider()} {
		if tracing.New(p, "test", "") != nil {
			t.Errorf("%s makes spans", what)
		}
	}
	for what, headers := range map[string]map[string][]string{
		"not sampled": {protocol.HeaderTraceparent: {parent[:len(parent)-1] + "0"}}, "none": nil, "other flags": {protocol.HeaderTraceparent: {parent[:len(parent)-1] + "e"}},
	} {
		if n := testing.AllocsPerRun(100, func() {
			if tracing.Sampled(headers) {
				t.Errorf("%s is sampled", what)
			}
		}); n > 0 {
			t.Errorf("%s: %v allocations", what, n)
		}
	}
	for _, flags := range []string{"1", "9", "b", "f"} {
		if !tracing.Sampled(map[string][]string{protocol.HeaderTraceparent: {parent[:len(parent)-1] + flags}}) {
			t.Errorf("flags 0%s are not sampled", flags)
		}
	}
}

func TestWithParent_ReplacesParentInACopy(t *testing.T) {
	const delivery = "00-" + traceID + "-00f067aa0ba902b7-"
	for stored, want := range map[string]string{
		parent:                                 delivery + "01",
		"00-" + traceID + "-" + spanID + "-03": delivery + "03",
		"01-" + traceID + "-" + spanID + "-01-future": delivery + "01",
	} {
		h := tracing.Headers{protocol.HeaderTraceparent: {stored}, protocol.HeaderBaggage: {"a=1"}}
		delivered := tracing.Headers(tracing.WithParent(h, tracing.Parent(h).WithSpanID(trace.SpanID{0x00, 0xf0, 0x67, 0xaa, 0x0b, 0xa9, 0x02, 0xb7})))
		if got := delivered.Get(protocol.HeaderTraceparent); got != want || h.Get(protocol.HeaderTraceparent) != stored {
			t.Errorf("got %s and stored headers %v, want %s and the stored %s", got, h, want, stored)
		}
		again := tracing.Headers{}
		tracing.Inject(tracing.Extract(t.Context(), delivered), again)
		if again.Get(protocol.HeaderTraceparent) != delivery+"01" || again.Get(protocol.HeaderBaggage) != "a=1" {
			t.Errorf("got injected headers %v, want the delivery's span and the baggage", again)
		}
	}
}

func TestParent_MatchesPropagator(t *testing.T) {
	for _, value := range []string{
		parent, parent[:len(parent)-1] + "0", parent[:len(parent)-2] + "03", parent[:len(parent)-2] + "ff", parent[:len(parent)-2] + "0g",
		strings.ToUpper(parent), "00-" + strings.Repeat("0", 32) + "-" + spanID + "-01", "00-" + traceID + "-" + strings.Repeat("0", 16) + "-01",
		"01-" + parent[3:] + "-more", "ff" + parent[2:], parent + "-more", strings.Replace(parent, "-", "_", 2), tracing.NewUnsampledParent(), "", "garbage",
		strings.Replace(parent, "a", "x", 1), strings.Replace(parent, "a", "A", 1),
	} {
		h := tracing.Headers{protocol.HeaderTraceparent: {value}}
		want := trace.SpanContextFromContext(propagation.TraceContext{}.Extract(t.Context(), h))
		if got := tracing.Parent(h); !got.Equal(want) {
			t.Errorf("Parent(%q) = %v, want %v", value, got, want)
		}
		h[protocol.HeaderTracestate] = []string{"vendor=1"}
		want = trace.SpanContextFromContext(propagation.TraceContext{}.Extract(t.Context(), h))
		if got := trace.SpanContextFromContext(tracing.Extract(t.Context(), h)); !got.Equal(want) {
			t.Errorf("%q is extracted as %v, want %v", value, got, want)
		}
	}
}

func TestPlaceholder_HasRandomIDAndIsRecognized(t *testing.T) {
	parentOf := func(value string) trace.SpanContext {
		return tracing.Parent(map[string][]string{protocol.HeaderTraceparent: {value}})
	}
	const previousRelease = "00-ffffffffffffffffffffffffffffffff-ffffffffffffffff-00"
	ids := map[trace.TraceID]bool{}
	for _, sc := range []trace.SpanContext{
		parentOf(previousRelease), parentOf(tracing.NewUnsampledParent()), parentOf(tracing.NewUnsampledParent()),
		trace.SpanContextFromContext(tracing.MarkUnsampled(t.Context())), trace.SpanContextFromContext(tracing.MarkUnsampled(t.Context())),
	} {
		if !sc.IsValid() || !tracing.IsPlaceholder(sc) || ids[sc.TraceID()] {
			t.Errorf("got %v, want a valid placeholder with an id of its own", sc)
		}
		ids[sc.TraceID()] = true
	}
	for _, value := range []string{"", parent, parent[:len(parent)-1] + "0", previousRelease[:len(parent)-1] + "1"} {
		if tracing.IsPlaceholder(parentOf(value)) {
			t.Errorf("%q is a placeholder, want an ordinary parent", value)
		}
	}
}

func TestRefs_RoundTrip(t *testing.T) {
	sc := tracing.Parent(map[string][]string{protocol.HeaderTraceparent: {parent}})
	refs := tracing.Refs(tracing.Ref(sc) + tracing.Ref(sc) + "cut off")
	if len(refs) != 2 || refs[1].TraceID() != sc.TraceID() || refs[1].SpanID() != sc.SpanID() || !refs[0].IsSampled() {
		t.Errorf("%v", refs)
	}
	if len(tracing.Refs("")) > 0 {
		t.Error("Refs returned spans for empty input")
	}
}

func TestEnvironment_PropagatesTrace(t *testing.T) {
	env := map[string]string{"TRACEPARENT": parent, "TRACESTATE": "v=1", "BAGGAGE": "a=1"}
	ctx := tracing.FromEnvironment(context.Background(), func(name string) string { return env[name] })
	for _, line := range tracing.Environment(ctx) {
		for name, value := range env {
			if line == name+"="+value {
				delete(env, name)
			}
		}
	}
	if len(env) > 0 {
		t.Errorf("child environment lacks %v", env)
	}
	none := tracing.FromEnvironment(context.Background(), func(string) string { return "garbage" })
	if trace.SpanContextFromContext(none).IsValid() {
		t.Error("an invalid TRACEPARENT produced a valid trace")
	}
}
