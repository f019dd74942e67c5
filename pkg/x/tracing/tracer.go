package tracing

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	semconv "go.opentelemetry.io/otel/semconv/v1.43.0"
	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Tracer creates spans for messages. A nil Tracer means that tracing is disabled. Methods that
// start a span return a nil span if it is not sampled.
type Tracer struct {
	tracer trace.Tracer

	mu    sync.Mutex
	spans Counts // by operation
}

// MaxAttempts is the number of an execution's attempts in one trace. An attempt has two or three spans.
const MaxAttempts = 500

// maxPublishes is the number of publish spans that a Tracer adds to one trace for one execution. It is low because
// several workers can publish in the same trace.
const maxPublishes = 100

// New returns a Tracer for the named instrumentation library. It returns nil if p creates no spans,
// as is the case for OpenTelemetry's global provider without an SDK.
func New(p trace.TracerProvider, name, version string) *Tracer {
	t := p.Tracer(name, trace.WithInstrumentationVersion(version))
	if !makesSpans(t) {
		return nil
	}
	return &Tracer{tracer: t}
}

// makesSpans reports whether t creates spans rather than only propagating contexts. A real span has
// its own id even if it is not sampled. The probe span is unsampled and never ended.
func makesSpans(t trace.Tracer) bool {
	parent := trace.NewSpanContext(trace.SpanContextConfig{TraceID: trace.TraceID{1}, SpanID: trace.SpanID{1}, Remote: true})
	_, span := t.Start(trace.ContextWithRemoteSpanContext(context.Background(), parent), "probe") //nolint:spancheck // the probe must not be exported
	return span.SpanContext().SpanID() != parent.SpanID()                                         //nolint:spancheck // likewise
}

// operation describes one kind of span.
type operation struct {
	nameIndex  int // index into Destination.names
	limit      int // of a Tracer's spans in one trace for one execution, or 0 if the router limits them
	kind       []trace.SpanStartOption
	attributes []attribute.KeyValue
}

// operations lists the operation names in the order of Destination.names.
var operations = []string{"publish", "deliver", "process", "delay", "dead_letter", "redrive", "discard"}

func newOperation(name string, limit int, kind trace.SpanKind, what ...attribute.KeyValue) *operation {
	return &operation{
		nameIndex: slices.Index(operations, name), limit: limit,
		kind: []trace.SpanStartOption{trace.WithSpanKind(kind)}, attributes: append(what, semconv.MessagingOperationName(name)),
	}
}

var (
	publish         = newOperation("publish", maxPublishes, trace.SpanKindProducer, semconv.MessagingOperationTypeSend)
	deliver         = newOperation("deliver", 0, trace.SpanKindConsumer, semconv.MessagingOperationTypeProcess)
	process         = newOperation("process", 0, trace.SpanKindConsumer, semconv.MessagingOperationTypeProcess)
	wait            = newOperation("delay", MaxAttempts, trace.SpanKindInternal)
	dead            = newOperation("dead_letter", MaxAttempts, trace.SpanKindInternal)
	redrive         = newOperation("redrive", MaxAttempts, trace.SpanKindProducer, semconv.MessagingOperationTypeSend)
	discard         = newOperation("discard", MaxAttempts, trace.SpanKindInternal, semconv.MessagingOperationTypeSettle)
	adminOperations = map[string]*operation{"redrive": redrive, "discard": discard}
)

// Message holds the message attributes of a span. Zero values are omitted.
type Message struct {
	ID         string
	Size       int // payload size in bytes
	Attempt    uint32
	Generation uint32
	Labels     string // the value of protocol.HeaderLabels
}

// Waybill-specific attribute keys.
const (
	keyExecution  = attribute.Key("waybill.execution")
	keyAttempt    = attribute.Key("waybill.message.attempt")
	keyGeneration = attribute.Key("waybill.message.generation")
	keyOutcome    = attribute.Key("waybill.outcome")
	keyReason     = attribute.Key("waybill.dead_letter.reason")
	keyCount      = attribute.Key("waybill.message.count")
	keyAction     = attribute.Key("waybill.action")
)

func (m *Message) append(to []attribute.KeyValue) []attribute.KeyValue {
	if m.ID != "" {
		to = append(to, semconv.MessagingMessageID(m.ID))
	}
	if m.Attempt > 0 {
		to = append(to, keyAttempt.Int64(int64(m.Attempt)), semconv.MessagingMessageBodySize(m.Size))
	}
	if m.Generation > 0 {
		to = append(to, keyGeneration.Int64(int64(m.Generation)))
	}
	labels, _ := protocol.ParseLabels(m.Labels) // the router has validated them
	for name, value := range labels {
		to = append(to, attribute.String("waybill.label."+name, value))
	}
	return to
}

// start starts a span and returns nil if it is not recorded. It builds the attributes only after
// the sampling decision, because most spans are usually dropped.
func (t *Tracer) start(ctx context.Context, o *operation, at *Destination, m *Message, links []trace.Link, opts ...trace.SpanStartOption) (context.Context, trace.Span) {
	if o.limit > 0 && at.execution != "" && !t.admit(trace.SpanContextFromContext(ctx), o, at.execution) {
		return ctx, nil
	}
	if len(links) > 0 {
		opts = append(opts, trace.WithLinks(links...))
	}
	if len(opts) == 0 {
		opts = o.kind
	} else {
		opts = append(opts, o.kind...)
	}
	ctx, span := t.tracer.Start(ctx, at.names[o.nameIndex], opts...)
	if !span.IsRecording() {
		return ctx, nil
	}
	buffered := newBufferedSpan(span)
	*buffered.attributes = m.append(append(append(*buffered.attributes, at.attributes...), o.attributes...))
	return ctx, buffered
}

// admit counts a span in the trace of parent, and reports whether it is within the limit of o.
func (t *Tracer) admit(parent trace.SpanContext, o *operation, execution string) bool {
	if !parent.IsValid() {
		return true
	}
	key := Key{Execution: execution, Trace: parent.TraceID(), Variant: int64(o.nameIndex)}
	t.mu.Lock()
	defer t.mu.Unlock()
	n, _ := t.spans.Get(key)
	t.spans.Set(key, n+1)
	return n < o.limit
}

// remoteContext returns a context whose parent is the given remote span.
func remoteContext(parent trace.SpanContext) context.Context {
	return trace.ContextWithRemoteSpanContext(context.Background(), parent)
}

// Publish starts the span of a publish in the trace of ctx. Inject the returned context into the
// message even if the span is nil. If that context has no trace, the sampler chose not to start
// one.
func (t *Tracer) Publish(ctx context.Context, to *Destination, size int) (context.Context, trace.Span) {
	if parent := trace.SpanContextFromContext(ctx); parent.IsValid() && !parent.IsSampled() {
		return ctx, nil
	}
	within, span := t.start(ctx, publish, to, &Message{}, nil)
	if span == nil {
		return ctx, nil
	}
	span.SetAttributes(semconv.MessagingMessageBodySize(size))
	return within, span
}

// PublishFor starts a publish span for a message that arrived without a trace, and returns headers
// with its traceparent added. headers may be nil.
func (t *Tracer) PublishFor(headers map[string][]string, to *Destination, size int) (map[string][]string, trace.Span) {
	_, span := t.Publish(context.Background(), to, size)
	if span == nil {
		return headers, nil
	}
	if headers == nil {
		headers = make(map[string][]string, 1)
	}
	headers[protocol.HeaderTraceparent] = []string{traceparent(span.SpanContext())}
	return headers, span
}

// EndPublish ends the span of a publish with err or, on success, the message id. span may be nil.
func EndPublish(span trace.Span, id string, err error) {
	if span != nil && err == nil {
		span.SetAttributes(semconv.MessagingMessageID(id))
	}
	EndCall(span, err)
}

// Deliver starts the span of an attempt below parent or, if that is the zero value, in a new trace. The span links to
// the publish in headers and to the earlier spans in spans, a concatenation of Ref results that is stored with the
// message. The result is never nil: an unsampled span does not record, but identifies its trace.
func (t *Tracer) Deliver(parent trace.SpanContext, headers map[string][]string, spans string, at *Destination, m Message) trace.Span {
	published := Parent(headers)
	links := linksTo(published)
	for _, sc := range Refs(spans) {
		if sc.SpanID() != published.SpanID() {
			links = append(links, linksTo(sc)...)
		}
	}
	ctx := remoteContext(parent)
	if parent.IsValid() && !parent.IsSampled() {
		return trace.SpanFromContext(ctx)
	}
	ctx, span := t.start(ctx, deliver, at, &m, links)
	if span == nil {
		return trace.SpanFromContext(ctx)
	}
	return span
}

// linksTo returns a link to sc, or none if that span was not exported.
func linksTo(sc trace.SpanContext) []trace.Link {
	if !sc.IsSampled() {
		return nil
	}
	return []trace.Link{{SpanContext: sc}}
}

// EndDelivery ends the span of an attempt or handler with its outcome and error text. All outcomes
// except protocol.Acknowledged, protocol.Cancelled, protocol.Snoozed and protocol.Incompatible set the error status.
func EndDelivery(span trace.Span, outcome protocol.Outcome, text string) {
	span.SetAttributes(keyOutcome.String(string(outcome)))
	switch outcome {
	case protocol.Acknowledged, protocol.Cancelled, protocol.Snoozed, protocol.Incompatible:
	case protocol.Timeout:
		fail(span, string(protocol.CodeTimeout), text)
	default:
		fail(span, string(outcome), text)
	}
	span.End()
}

// Process starts the span of a handler. ctx must be the result of Extract for the delivery's
// headers. If parentIsDelivery, the parent is the router's span for the attempt, which already links
// to the publish. Otherwise the parent is the publish, and the new span links to it.
func (t *Tracer) Process(ctx context.Context, parentIsDelivery bool, at *Destination, m Message) (context.Context, trace.Span) {
	parent := trace.SpanContextFromContext(ctx)
	switch {
	case parent.IsValid() && !parent.IsSampled():
		return ctx, nil
	case parent.IsValid() && !parentIsDelivery:
		return t.start(ctx, process, at, &m, []trace.Link{{SpanContext: parent}})
	default:
		return t.start(ctx, process, at, &m, nil)
	}
}

// ProcessInNewTrace is like Process for a delivery whose trace is full. The span is the root of a linked trace.
func (t *Tracer) ProcessInNewTrace(ctx context.Context, at *Destination, m Message) (context.Context, trace.Span) {
	return t.start(ctx, process, at, &m, linksTo(trace.SpanContextFromContext(ctx)), trace.WithNewRoot())
}

// RecordDelay records a span for the time that a message was delayed, from since until now. Its
// parent is the failed attempt, the first reference in spans.
func (t *Tracer) RecordDelay(spans string, at *Destination, m Message, since time.Time) {
	t.RecordPastDelay(spans, at, m, since, time.Now())
}

// RecordPastDelay is like RecordDelay for a delay that has already ended at until.
func (t *Tracer) RecordPastDelay(spans string, at *Destination, m Message, since, until time.Time) {
	if t == nil || !firstRef(spans).IsSampled() {
		return
	}
	if _, span := t.start(remoteContext(firstRef(spans)), wait, at, &m, nil, trace.WithTimestamp(since)); span != nil {
		span.End(trace.WithTimestamp(until))
	}
}

// RecordDeadLetter records a span for dead-lettering a message, from since until now. Its parent is
// the first reference in spans.
func (t *Tracer) RecordDeadLetter(spans string, at *Destination, m Message, since time.Time, reason protocol.Reason) {
	if t == nil || !firstRef(spans).IsSampled() {
		return
	}
	if _, span := t.start(remoteContext(firstRef(spans)), dead, at, &m, nil, trace.WithTimestamp(since)); span != nil {
		fail(span, string(reason), "")
		span.SetAttributes(keyReason.String(string(reason)))
		span.End()
	}
}

// StartAdmin starts the span of an admin operation on any number of messages, in the trace of ctx.
func (t *Tracer) StartAdmin(ctx context.Context, action string) (context.Context, trace.Span) {
	if t == nil {
		return ctx, nil
	}
	ctx, span := t.tracer.Start(ctx, action, trace.WithSpanKind(trace.SpanKindServer),
		trace.WithAttributes(system, keyAction.String(action)))
	if !span.IsRecording() {
		return ctx, nil
	}
	return ctx, span
}

// EndAdmin ends the span of an admin operation that affected count messages. span may be nil.
func EndAdmin(span trace.Span, count int64, err error) {
	if span != nil {
		span.SetAttributes(keyCount.Int64(count))
	}
	EndCall(span, err)
}

// RecordAdmin records a redrive or discard of one message as a child of action. It returns the span
// references to store with the message, so that later spans link to both the failure and this
// operation.
func (t *Tracer) RecordAdmin(action trace.SpanContext, name, spans string, at *Destination, m Message) string {
	o, failure := adminOperations[name], firstRef(spans)
	if t == nil || o == nil || !action.IsSampled() || !failure.IsSampled() {
		return spans
	}
	_, span := t.start(remoteContext(action), o, at, &m, []trace.Link{{SpanContext: failure}})
	if span == nil {
		return spans
	}
	span.End()
	return Ref(failure) + Ref(span.SpanContext())
}

// maxStatus limits the error text in a span's status, in bytes.
const maxStatus = 256

func fail(span trace.Span, kind, text string) {
	span.SetAttributes(semconv.ErrorTypeKey.String(kind))
	text, _, _ = strings.Cut(text, clientwire.StackSeparator)
	span.SetStatus(codes.Error, strings.ToValidUTF8(text[:min(len(text), maxStatus)], "")) // OTLP refuses a batch with invalid UTF-8
}
