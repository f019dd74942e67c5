package trace_test

import (
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"go.opentelemetry.io/otel/propagation"
	oteltrace "go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// tracedRawClient is a NATS client without OpenTelemetry, paired with the collector that receives
// the mesh's spans.
type tracedRawClient struct {
	*rawClient

	c *harness.Collector
}

// The subtests share one mesh that exports traces.
func TestTracing_RawNATSClients(t *testing.T) {
	c := harness.StartCollector(t)
	t.Setenv("OTEL_BSP_SCHEDULE_DELAY", "100")
	m := harness.Start(t)
	for name, test := range map[string]func(t *testing.T, f *tracedRawClient){
		"published without a trace":             publishedWithoutTrace,
		"published in a trace":                  publishedInTrace,
		"published in an unsampled trace":       notSampled,
		"published with an invalid traceparent": invalidTraceparent,
		"published over HTTP":                   func(t *testing.T, f *tracedRawClient) { publishedOverHTTP(t, f, m.HTTP) },
	} {
		t.Run(name, func(t *testing.T) {
			f := &tracedRawClient{rawClient: startRawClient(t, m, strings.ReplaceAll(name, " ", "-")), c: c}
			test(t, f)
		})
	}
}

// Without a trace context, the router creates the publish span and stores it in the message.
func publishedWithoutTrace(t *testing.T, f *tracedRawClient) {
	f.publish(t, nil)
	d := f.delivery(t)
	f.settle(t, d, protocol.Acknowledged)
	trace := traceOf(t, d)
	publish, attempt := f.c.Await(t, 1, trace, "publish ")[0], f.c.Await(t, 1, trace, "deliver ")[0]
	if publish.Parent != "" {
		t.Errorf("publish span %s has parent %q; message headers: %v", publish.ID, publish.Parent, d.Header)
	}
	if attempt.Parent != publish.ID || d.Header[protocol.HeaderTraceparent][0] != parent(trace, attempt.ID) {
		t.Errorf("delivery span %s has parent %s; delivery headers: %v", attempt.ID, attempt.Parent, d.Header)
	}
}

// The standard propagator extracts the span of each attempt as the parent. The other trace headers
// are unchanged, and the set of headers does not grow.
func publishedInTrace(t *testing.T, f *tracedRawClient) {
	const trace = "aaaaaaaa16cd43dd8448eb211c80319c"
	headers := nats.Header{
		protocol.HeaderTraceparent: {parent(trace, appSpan)}, protocol.HeaderTracestate: {"vendor=1"}, protocol.HeaderBaggage: {"tenant=a"},
	}
	f.publish(t, headers)
	var names []string
	var extracted []oteltrace.SpanContext
	for i := range 3 {
		d := f.delivery(t)
		carrier := propagation.MapCarrier{}
		for name, want := range headers {
			if carrier[name] = d.Header.Get(name); name != protocol.HeaderTraceparent && !slices.Equal(d.Header[name], want) {
				t.Errorf("attempt %d: got %s %q, want %q", i+1, name, d.Header[name], want)
			}
		}
		now := slices.Sorted(maps.Keys(d.Header))
		if i > 0 && !slices.Equal(now, names) {
			t.Errorf("attempt %d: got headers %v, want %v as before", i+1, now, names)
		}
		names = now
		extracted = append(extracted, oteltrace.SpanContextFromContext(propagation.TraceContext{}.Extract(t.Context(), carrier)))
		f.settle(t, d, protocol.Failed)
	}
	if publishes := f.c.Spans(trace, "publish"); len(publishes) > 0 {
		t.Errorf("mesh created its own publish span: %v", publishes[0])
	}
	attempts := f.c.Await(t, 3, trace, "deliver ")
	for i, s := range attempts {
		want := []string{appSpan}
		if i > 0 {
			want = append(want, attempts[i-1].ID)
		}
		if s.Parent != appSpan || !slices.Equal(s.Linked, want) {
			t.Errorf("attempt %d has parent %s and links %v, want links %v", i+1, s.Parent, s.Linked, want)
		}
		if got := extracted[i]; got.TraceID().String() != trace || got.SpanID().String() != s.ID || !got.IsSampled() {
			t.Errorf("attempt %d: extracted parent %s in trace %s, want the sampled span %s in trace %s", i+1, got.SpanID(), got.TraceID(), s.ID, trace)
		}
	}
	f.c.Await(t, 2, trace, "delay ")
	f.c.Await(t, 1, trace, "dead_letter ")
}

// The mesh creates no spans for an unsampled message.
func notSampled(t *testing.T, f *tracedRawClient) {
	const trace = "bbbbbbbb16cd43dd8448eb211c80319c"
	unsampled := strings.TrimSuffix(parent(trace, appSpan), "1") + "0"
	f.publish(t, nats.Header{protocol.HeaderTraceparent: {unsampled}})
	d := f.delivery(t)
	f.settle(t, d, protocol.Failed)
	again := f.delivery(t)
	f.settle(t, again, protocol.Acknowledged)
	for _, d := range []*nats.Msg{d, again} {
		if d.Header[protocol.HeaderTraceparent][0] != unsampled {
			t.Errorf("unexpected delivery headers %v", d.Header)
		}
	}
	publishedWithoutTrace(t, f) // once this trace is exported, any span of the unsampled message would have been exported too
	if spans := f.c.Spans(trace, ""); len(spans) > 0 {
		t.Errorf("%d spans were exported, the first %v", len(spans), spans[0])
	}
}

// An invalid traceparent is dropped, and the publish succeeds.
func invalidTraceparent(t *testing.T, f *tracedRawClient) {
	f.publish(t, nats.Header{protocol.HeaderTraceparent: {"00-garbage-01"}, protocol.HeaderTracestate: {"a=1"}})
	d := f.delivery(t)
	f.settle(t, d, protocol.Acknowledged)
	traceOf(t, d) // the router has started a new trace
	if len(d.Header[protocol.HeaderTracestate]) > 0 {
		t.Errorf("unexpected delivery headers %v", d.Header)
	}
}

// The gateway creates the publish span in the HTTP request's trace.
func publishedOverHTTP(t *testing.T, f *tracedRawClient, gateway string) {
	const trace = "dddddddd16cd43dd8448eb211c80319c"
	url := gateway + "/api/v1/queues/" + f.execution + "/step/messages"
	request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, url, strings.NewReader("hello"))
	if err != nil {
		t.Fatal(err)
	}
	request.Header.Set("Traceparent", parent(trace, appSpan))
	request.Header.Set("Baggage", "tenant=a")
	request.Close = true
	resp, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	d := f.delivery(t)
	f.settle(t, d, protocol.Acknowledged)
	publish, attempt := f.c.Await(t, 1, trace, "publish ")[0], f.c.Await(t, 1, trace, "deliver ")[0]
	if publish.Parent != appSpan || attempt.Parent != publish.ID || traceOf(t, d) != trace {
		t.Errorf("publish span has parent %s and delivery span has parent %s; message headers: %v", publish.Parent, attempt.Parent, d.Header)
	}
	if baggage := d.Header[protocol.HeaderBaggage]; !slices.Equal(baggage, []string{"tenant=a"}) {
		t.Errorf("got baggage %q, want tenant=a", baggage)
	}
}

// traceOf returns the trace id of a delivery, which must have exactly one traceparent.
func traceOf(t *testing.T, d *nats.Msg) string {
	t.Helper()
	values := d.Header[protocol.HeaderTraceparent]
	if len(values) != 1 || len(values[0]) != len(parent(appTrace, appSpan)) {
		t.Fatalf("the delivery has the traceparents %q", values)
	}
	return values[0][3:35]
}
