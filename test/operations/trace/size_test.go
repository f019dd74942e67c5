//go:build integration

package trace_test

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	sdk "go.opentelemetry.io/otel/sdk/trace"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

const (
	maxSpans = 2000
	runSize  = 1100 // attempts, which have at least 2,200 spans
)

// tracedMesh is a mesh and a client that export all spans.
type tracedMesh struct {
	*harness.Mesh

	c         *client.Client
	provider  *sdk.TracerProvider
	collector *harness.Collector
}

func startTracedMesh(t *testing.T, meshRatio string) *tracedMesh {
	t.Helper()
	m := &tracedMesh{collector: harness.StartCollector(t)}
	m.Mesh = harness.StartWithEnv(t, []string{"OTEL_TRACES_SAMPLER=parentbased_traceidratio", "OTEL_TRACES_SAMPLER_ARG=" + meshRatio}, "--sync", "2m")
	exporter, err := otlptracehttp.New(t.Context())
	must(t, err)
	m.provider = sdk.NewTracerProvider(sdk.WithBatcher(exporter, sdk.WithBlocking()))
	t.Cleanup(func() { must(t, m.provider.Shutdown(context.Background())) })
	m.c = m.Connect(client.TracerProvider(m.provider))
	return m
}

// run starts an execution with inputs messages to the route "first" and the final stage "last", and returns its outcome.
func (m *tracedMesh) run(t *testing.T, inputs int, first, item client.Handler) protocol.ExecutionStatus {
	t.Helper()
	for route, handler := range map[string]client.Handler{"first": first, "item": item, "sum": succeed, "last": succeed} {
		_, err := m.c.Work(t.Context(), "run", route, handler, client.Concurrency(32), client.MaxRetries(2), client.Backoff(time.Millisecond))
		must(t, err)
	}
	input := slices.Repeat([]client.Message{{To: client.Queue("run", "first")}}, inputs)
	_, err := m.c.StartExecution(t.Context(), "run", client.Start{Input: input, Final: &client.Message{To: client.Queue("run", "last")}})
	must(t, err)
	status, err := m.c.WaitExecution(t.Context(), "run")
	if !status.State.HasEnded() {
		t.Fatalf("got the state %q and %v, want an outcome", status.State, err)
	}
	return status
}

// stop returns the spans of the mesh and the client, by id.
func (m *tracedMesh) stop(t *testing.T) map[string]*harness.Span {
	t.Helper()
	must(t, m.c.Close(t.Context()))
	must(t, m.provider.ForceFlush(t.Context()))
	m.Terminate()
	m.Exit(harness.Timeout)
	spans := map[string]*harness.Span{}
	for _, s := range m.collector.All() {
		spans[s.ID] = s
	}
	return spans
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func succeed(context.Context, *client.Delivery) error { return nil }

func fanOut(n int, opts ...client.PublishOption) client.Handler {
	return func(_ context.Context, d *client.Delivery) (err error) {
		for range n {
			err = errors.Join(err, d.Emit("item", nil, opts...))
		}
		return err
	}
}

// descend calls emit with the payload of the next level, until the given depth.
func descend(depth int, emit func(d *client.Delivery, data []byte) error) client.Handler {
	return func(_ context.Context, d *client.Delivery) error {
		if level, _ := strconv.Atoi(string(d.Data)); level < depth {
			return emit(d, []byte(strconv.Itoa(level+1)))
		}
		return nil
	}
}

func emitTo(route string) func(*client.Delivery, []byte) error {
	return func(d *client.Delivery, data []byte) error { return d.Emit(route, data) }
}

func split(d *client.Delivery, data []byte) error {
	return d.After("sum", nil, func(j *client.Join) error { return errors.Join(j.Emit("first", data), j.Emit("first", data)) })
}

func failOnce(_ context.Context, d *client.Delivery) error {
	if d.Attempt == 1 {
		return errors.New("not yet")
	}
	return nil
}

func snooze(times int64) client.Handler {
	var calls atomic.Int64
	return func(context.Context, *client.Delivery) error {
		if calls.Add(1) <= times {
			return client.Snooze(time.Millisecond)
		}
		return nil
	}
}

// checkTraces checks that each trace is small, and is connected to the run's first one. It returns their number.
func checkTraces(t *testing.T, spans map[string]*harness.Span, first string) int {
	t.Helper()
	sizes := map[string]int{}
	for _, s := range spans {
		sizes[s.Trace]++
		if s.Parent == "" && s.Trace != first && (len(s.Linked) == 0 || spans[s.Linked[0]] == nil) || s.Parent != "" && spans[s.Parent] == nil {
			t.Fatalf("%s: got the parent %q and the links %v, want an exported span", s.GetName(), s.Parent, s.Linked)
		}
		if _, route, _ := strings.Cut(s.GetName(), " "); s.Attribute("messaging.destination.name") != "/queue/run/"+route || s.Attribute("waybill.execution") != "run" {
			t.Fatalf("%s: got the attributes %v, want the execution and the route of the name", s.GetName(), s.GetAttributes())
		}
		if s.GetName() == "process last" && s.Trace != first {
			t.Errorf("got the trace %s for the final stage, want the run's trace %s", s.Trace, first)
		}
	}
	largest := 0
	for _, n := range sizes {
		largest = max(largest, n)
	}
	t.Logf("%d spans in %d traces, the largest with %d", len(spans), len(sizes), largest)
	if largest > maxSpans {
		t.Errorf("got a trace of %d spans, want at most %d", largest, maxSpans)
	}
	return len(sizes)
}

func TestTraceSize_IsBoundedForEveryShape(t *testing.T) {
	for name, shape := range map[string]struct {
		inputs      int
		first, item client.Handler
		isSmall     bool
	}{
		"small":       {1, fanOut(200), failOnce, true},
		"fan-out":     {1, fanOut(runSize), succeed, false},
		"scheduled":   {1, fanOut(runSize, client.Delay(200*time.Millisecond)), succeed, false},
		"chain":       {1, descend(runSize, emitTo("first")), succeed, false},
		"cycle":       {1, descend(runSize, emitTo("item")), descend(runSize, emitTo("first")), false},
		"recursion":   {1, descend(9, split), succeed, false},
		"large input": {runSize, succeed, succeed, false},
		"retries":     {1, fanOut(runSize), failOnce, false},
		"polling":     {30, snooze(runSize), succeed, false},
	} {
		t.Run(name, func(t *testing.T) {
			m := startTracedMesh(t, "1")
			status := m.run(t, shape.inputs, shape.first, shape.item)
			if n := checkTraces(t, m.stop(t), status.TraceID); (n == 1) != shape.isSmall || status.State != protocol.ExecutionSucceeded {
				t.Errorf("got %d traces and the state %s, want a success, and one trace only for a small run", n, status.State)
			}
		})
	}
}

func TestTraceSize_IsBoundedForHandlersPublishes(t *testing.T) {
	m := startTracedMesh(t, "1")
	status := m.run(t, 1, func(ctx context.Context, _ *client.Delivery) error {
		_, err := m.c.PublishMany(ctx, slices.Repeat([]client.Message{{To: client.Queue("run", "item")}}, runSize))
		return err
	}, succeed)
	checkTraces(t, m.stop(t), status.TraceID)
}

// Each owner of the shard delivers less than a full trace.
func TestTraceSize_IsBoundedAcrossRestarts(t *testing.T) {
	const perOwner = 400
	m := startTracedMesh(t, "1")
	messages := slices.Repeat([]client.Message{{
		To: client.Queue("run", "item"), Headers: map[string]string{protocol.HeaderTraceparent: parent(appTrace, appSpan)},
	}}, perOwner)
	for i := range 3 {
		if i > 0 {
			m.stop(t)
			m.Restart()
			m.c = m.Connect(client.TracerProvider(m.provider))
		}
		_, err := m.c.Work(t.Context(), "run", "item", succeed)
		must(t, err)
		_, err = m.c.PublishMany(t.Context(), messages)
		must(t, err)
		m.AwaitIdle("run", harness.Timeout)
	}
	m.stop(t)
	if got := len(m.collector.Spans(appTrace, "")); got > maxSpans || got <= 2*perOwner {
		t.Errorf("got %d spans in the first trace, want more than %d and at most %d", got, 2*perOwner, maxSpans)
	}
}

func TestDeadLetter_NamesTraceOfLastAttempt(t *testing.T) {
	const items = 700
	m := startTracedMesh(t, "0.5")
	status := m.run(t, 1, fanOut(items), func(context.Context, *client.Delivery) error { return client.Reject(errors.New("corrupt")) })
	letters := m.DeadLetters("/queue/run/item")
	spans, deadLettered := m.stop(t), map[any]*harness.Span{}
	for _, s := range spans {
		if s.GetName() == "dead_letter item" {
			deadLettered[s.Attribute("messaging.message.id")] = s
		}
	}
	kinds := map[[2]bool]int{}
	for _, l := range letters {
		var trace, attempt string
		if s := deadLettered[l.MessageID]; s != nil {
			trace, attempt = s.Trace, s.Parent
		}
		if l.TraceID != trace || l.SpanID != attempt {
			t.Fatalf("dead letter %s: got the trace %q and the span %q, want %q and %q", l.MessageID, l.TraceID, l.SpanID, trace, attempt)
		}
		kinds[[2]bool{trace == "", trace == status.TraceID}]++
	}
	if len(letters) != items || len(kinds) != 3 {
		t.Errorf("got %d dead letters of the kinds %v, want %d in the first trace, in linked ones and in none", len(letters), kinds, items)
	}
}
