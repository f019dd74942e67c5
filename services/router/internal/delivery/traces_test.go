package delivery

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"testing"

	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

// tracedRun delivers the messages of one execution. It is also the source of reproducible trace ids.
type tracedRun struct {
	*shardtest.Fixture
	traces   Traces
	entry    *broker.Entry
	record   wire.ExecutionRecord
	attempts int
	random   *rand.Rand
}

func newTracedRun(t *testing.T, ratio float64) *tracedRun {
	t.Helper()
	r := &tracedRun{Fixture: shardtest.New(t), random: rand.New(rand.NewPCG(1, 2))}
	provider := sdk.NewTracerProvider(sdk.WithSampler(sdk.ParentBased(sdk.TraceIDRatioBased(ratio))), sdk.WithIDGenerator(r))
	r.traces = Traces{Tracer: tracing.New(provider, "test", ""), Stores: &r.Stores, Executions: r}
	r.entry = r.Enqueue("/queue/run/step", 0, "")
	return r
}

func (r *tracedRun) ActiveRecord(string) *wire.ExecutionRecord { return &r.record }
func (r *tracedRun) Attempts(string) int                       { return r.attempts }

func (r *tracedRun) NewIDs(ctx context.Context) (id trace.TraceID, _ trace.SpanID) {
	binary.BigEndian.PutUint64(id[8:], r.random.Uint64())
	return id, r.NewSpanID(ctx, id)
}

func (r *tracedRun) NewSpanID(context.Context, trace.TraceID) (id trace.SpanID) {
	binary.BigEndian.PutUint64(id[:], r.random.Uint64())
	return id
}

// deliver returns the delivery of a message, and the headers that its follow-ups inherit.
func (r *tracedRun) deliver(headers map[string][]string, parentRoute string) (*Delivery, map[string][]string) {
	d := &Delivery{Entry: r.entry, Queue: r.Queues.Of(r.entry)}
	delivered := r.traces.start(d, &broker.Message{Headers: headers, ParentRoute: parentRoute})
	r.attempts++
	return d, delivered
}

func (r *tracedRun) failOver() { r.traces.attempts = tracing.Counts{} }

func sampledHeaders(id int) map[string][]string {
	return map[string][]string{protocol.HeaderTraceparent: {fmt.Sprintf("00-%032x-00f067aa0ba902b7-01", id)}}
}

// runShapes holds functions that deliver the next message of a run. They get the headers of its first message and of
// the previous delivery.
var runShapes = map[string]func(r *tracedRun, first, previous map[string][]string) map[string][]string{
	"fan-out": func(r *tracedRun, first, _ map[string][]string) map[string][]string {
		_, headers := r.deliver(first, "split")
		return headers
	},
	"chain": func(r *tracedRun, _, previous map[string][]string) map[string][]string {
		_, headers := r.deliver(previous, "step")
		return headers
	},
	"retries": func(r *tracedRun, first, _ map[string][]string) map[string][]string {
		d, headers := r.deliver(first, "split")
		var meta broker.Meta
		d.LinkSpan(&meta)
		r.Builtin.Metas[r.entry] = meta
		return headers
	},
}

func TestTraces_BoundsEachTraceAcrossFailovers(t *testing.T) {
	for name, next := range runShapes {
		for _, interval := range []int{170, 10_000} {
			r, first, sizes := newTracedRun(t, 1), sampledHeaders(1), map[trace.TraceID]int{}
			headers := first
			for i := range 3000 {
				if i%interval == 0 {
					r.failOver()
				}
				headers = next(r, first, headers)
				sizes[tracing.Parent(headers).TraceID()]++
			}
			what := fmt.Sprintf("%s with a failover every %d attempts", name, interval)
			shardtest.Equal(t, what+": attempts in the first trace", sizes[tracing.Parent(first).TraceID()], tracing.MaxAttempts)
			for id, n := range sizes {
				if n > tracing.MaxAttempts {
					t.Errorf("%s: got %d attempts in trace %s, want at most %d", what, n, id, tracing.MaxAttempts)
				}
			}
		}
	}
}

func TestTraces_SamplesLargeRunAtTheRoutersRatio(t *testing.T) {
	const attempts = 60_000
	for name, next := range runShapes {
		for _, first := range []map[string][]string{nil, {protocol.HeaderTraceparent: {tracing.NewUnsampledParent()}}, sampledHeaders(1)} {
			r, headers, sampled := newTracedRun(t, 0.25), first, 0
			for range attempts {
				if headers = next(r, first, headers); tracing.Sampled(headers) {
					sampled++
				}
			}
			if ratio := float64(sampled) / attempts; ratio < 0.15 || ratio > 0.35 {
				t.Errorf("%s from %v: got the ratio %.2f, want about 0.25", name, first, ratio)
			}
		}
	}
}

func TestTraces_OpenExecutionKeepsEachPublishersDecision(t *testing.T) {
	r := newTracedRun(t, 1)
	for i := range 3 * tracing.MaxAttempts {
		for _, published := range []map[string][]string{nil, sampledHeaders(i + 1)} {
			_, headers := r.deliver(published, "")
			_, headers = r.deliver(headers, "step")
			if got, want := tracing.Parent(headers).TraceID(), tracing.Parent(published).TraceID(); got != want {
				t.Fatalf("follow-up of message %d: got the trace %s, want %s", i, got, want)
			}
		}
	}
}

func TestTraces_UnrecordedAttemptHidesPublishersTrace(t *testing.T) {
	for _, hasTracer := range []bool{true, false} {
		r, first := newTracedRun(t, 0), sampledHeaders(1)
		if !hasTracer {
			r.traces.Tracer = nil
		}
		for i := range tracing.MaxAttempts + 1 {
			var meta broker.Meta
			d, _ := r.deliver(first, "split")
			d.LinkSpan(&meta)
			isBeyond := i == tracing.MaxAttempts
			shardtest.Equal(t, "dead letter has a trace", tracing.LastSpan(first, meta.Spans).IsSampled(), !isBeyond)
			shardtest.Equal(t, "worker starts a trace", d.startsTrace, isBeyond && !hasTracer)
		}
	}
}

func TestTraces_DeclinedDeliveriesTakeNoRoom(t *testing.T) {
	r, first := newTracedRun(t, 1), sampledHeaders(1)
	for range 2 * tracing.MaxAttempts {
		d, headers := r.deliver(first, "split")
		shardtest.Equal(t, "trace", tracing.Parent(headers).TraceID(), tracing.Parent(first).TraceID())
		d.dropSpan()
	}
}

func TestTraces_UntracedDeliveryUsesNoState(t *testing.T) {
	var traces Traces
	d, m := new(Delivery), new(broker.Message)
	shardtest.Equal(t, "allocations", testing.AllocsPerRun(10, func() { traces.start(d, m) }), 0)
}
