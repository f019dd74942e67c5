package client

import (
	"context"
	"log/slog"
	"runtime/debug"
	"strings"

	"github.com/nats-io/nats.go"
	"go.opentelemetry.io/otel/baggage"
	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

// TracerProvider sets the provider for the client's spans, one per publish, handled delivery and
// function call. The default is OpenTelemetry's global provider at the time of Connect. If no SDK
// is configured, the client creates no spans but still propagates trace context.
func TracerProvider(p trace.TracerProvider) Option {
	return connectFunc(func(o *options) error {
		if p == nil {
			return protocol.Errorf(protocol.CodeInvalidArgs, "the tracer provider is nil: omit client.TracerProvider to use OpenTelemetry's global provider")
		}
		o.tracing = p
		return nil
	})
}

const library = "github.com/waybill-mq/waybill/pkg"

// libraryVersion returns this module's version from the build information, or "" if it is unknown.
func libraryVersion() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return ""
	}
	for _, m := range info.Deps {
		if m.Path == library {
			return m.Version
		}
	}
	return ""
}

// tracePublish starts the span of a publish. The span is nil if the publish is not traced. The
// returned context holds the trace to propagate with the message.
func (c *Client) tracePublish(ctx context.Context, m *Message) (context.Context, trace.Span) {
	if c.tracer == nil || m.To.err != nil || m.Headers[protocol.HeaderTraceparent] != "" {
		return ctx, nil
	}
	ctx, span := c.tracer.Publish(ctx, c.spanDestination(m.To), len(m.Data))
	if span == nil && hasBaggage(ctx) && !trace.SpanContextFromContext(ctx).IsValid() {
		return tracing.MarkUnsampled(ctx), nil
	}
	return ctx, span
}

// endPublish ends the span of a publish, which may be nil.
func endPublish(span trace.Span, receipt *Receipt, err error) {
	id := ""
	if receipt != nil {
		id = receipt.MessageID
	}
	tracing.EndPublish(span, id, err)
}

// maxCachedDestinations limits the cache of span destinations.
const maxCachedDestinations = 4096

// spanDestination returns the cached tracing destination for d.
func (c *Client) spanDestination(d Destination) *tracing.Destination {
	if p, ok := c.destinations.Load(d.subject); ok {
		return p.(*tracing.Destination) //nolint:errcheck,forcetypeassert // nothing else is stored
	}
	p := d.spanDestination()
	if c.destinationCount.Add(1) > maxCachedDestinations {
		c.destinations.Clear()
		c.destinationCount.Store(1)
	}
	c.destinations.Store(d.subject, p)
	return p
}

func (d Destination) spanDestination() *tracing.Destination {
	if topic, ok := strings.CutPrefix(d.subject, clientwire.SubjectPublishTopic); ok {
		return tracing.NewDestination(scope.TopicPrefix + topic)
	}
	return tracing.NewDestination(d.shardKey) // the queue's full name
}

// spanDestination returns the destination of the worker's process spans. For an observer, it also
// identifies the consumer group or the observer id.
func (w *Worker) spanDestination() *tracing.Destination {
	switch {
	case w.spec.Group != "":
		return tracing.NewSubscriberDestination(scope.GroupName(w.spec.Topic, w.spec.Group))
	case w.spec.ObserverID != "":
		return tracing.NewSubscriberDestination(scope.ObserverName(w.spec.Topic, w.spec.ObserverID))
	default:
		return tracing.NewDestination(w.source())
	}
}

// isUnsampled reports whether msg has no trace context because the client chose not to sample it.
// Such a publish is marked, so that the router does not start a trace for it either.
func (c *Client) isUnsampled(ctx context.Context, msg *nats.Msg) bool {
	return msg.Header.Get(protocol.HeaderTraceparent) == "" && (c.tracer != nil || tracing.IsUnsampled(ctx))
}

// traceHandler returns the handler's context and starts its span. The span is nil if the delivery
// is not traced.
func (w *Worker) traceHandler(parent *handlerParent, d *Delivery) (context.Context, trace.Span) {
	if d.unsampled {
		return tracing.MarkUnsampled(parent.ctx), nil
	}
	ctx := tracing.Extract(parent.ctx, tracing.Headers(d.header))
	if w.c.tracer == nil {
		return ctx, nil
	}
	destination := w.destination
	if w.spec.AllExecutions {
		destination = w.c.spanDestination(Queue(d.Execution, d.Route))
	}
	m := tracing.Message{ID: d.ID, Size: len(d.Data), Attempt: uint32(d.Attempt), Generation: uint32(d.Generation), Labels: d.Header(protocol.HeaderLabels)}
	if d.startsTrace {
		return w.c.tracer.ProcessInNewTrace(ctx, destination, m)
	}
	return w.c.tracer.Process(ctx, d.traced, destination, m)
}

// endHandler ends a handler's span, which may be nil.
func endHandler(span trace.Span, end settlement) {
	if span != nil {
		tracing.EndDelivery(span, end.outcome, end.text)
	}
}

// injectTrace adds the trace of ctx to a message that carries none.
func injectTrace(ctx context.Context, msg *nats.Msg) {
	if !trace.SpanContextFromContext(ctx).IsValid() || msg.Header.Get(protocol.HeaderTraceparent) != "" {
		return
	}
	if msg.Header == nil {
		msg.Header = make(nats.Header, 1)
	}
	tracing.Inject(ctx, tracing.Headers(msg.Header))
}

// hasBaggage reports whether ctx has baggage, which is only propagated together with a trace
// context.
func hasBaggage(ctx context.Context) bool { return baggage.FromContext(ctx).Len() > 0 }

// deliveryLogger returns a logger with the message and trace attributes of d.
func (w *Worker) deliveryLogger(ctx context.Context, d *Delivery) *slog.Logger {
	return w.c.log.With(d.LogFields(ctx)...)
}

// LogFields returns the keys and values that identify the delivery in a log record, as slog.With takes them: message_id,
// attempt and, where they apply, execution, an application's stage or job, the trace_id and span_id of ctx, and label.NAME for
// each label.
func (d *Delivery) LogFields(ctx context.Context) []any {
	all := []any{"message_id", d.ID, "attempt", d.Attempt}
	if d.Execution != "" {
		all = append(all, "execution", d.Execution)
	}
	switch w := d.assignment.worker; {
	case w == nil || w.c.application == nil:
	case d.Function != "":
		all = append(all, "job", d.Function)
	case d.Route != "":
		all = append(all, "stage", d.Route)
	}
	if sc := trace.SpanContextFromContext(ctx); sc.IsValid() && !tracing.IsUnsampled(ctx) {
		all = append(all, "trace_id", sc.TraceID().String(), "span_id", sc.SpanID().String())
	}
	return appendLabelFields(all, d.Labels())
}
