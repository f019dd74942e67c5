package tracing

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"

	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Headers is a propagation.TextMapCarrier with case-sensitive names. Waybill's trace headers are
// lower case, as in the W3C specification.
type Headers map[string][]string

// Get returns the header's first value, or "" if it is absent.
func (h Headers) Get(name string) string {
	if values := h[name]; len(values) > 0 {
		return values[0]
	}
	return ""
}

// Set replaces a header. It truncates baggage to the size that the mesh propagates.
func (h Headers) Set(name, value string) {
	if name == protocol.HeaderBaggage {
		if value = clientwire.TruncateBaggage(value); value == "" {
			return
		}
	}
	h[name] = []string{value}
}

// Keys returns the header names.
func (h Headers) Keys() []string { return slices.Collect(maps.Keys(h)) }

// A placeholder is the parent of a message that had no trace and was not chosen by the sampler. Its trace id is
// random, so that logs and downstream services do not take unrelated messages for one trace. Only the four bytes at
// placeholderOffset are fixed. They identify a placeholder, and are the most significant ones for a ratio-based sampler,
// which therefore does not choose it either. Release 0.4 set all 16 bytes to that value.
const (
	placeholderOffset = 8
	placeholderMark   = math.MaxUint32
)

// unknownSpan is the span id of a parent that was not recorded.
var unknownSpan = trace.SpanID{0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff}

func newPlaceholder() trace.SpanContext {
	var id trace.TraceID
	binary.BigEndian.PutUint64(id[:], rand.Uint64())                                      //nolint:gosec // a trace id is no secret
	binary.BigEndian.PutUint64(id[placeholderOffset:], placeholderMark<<32|rand.Uint64()) //nolint:gosec // likewise
	return trace.NewSpanContext(trace.SpanContextConfig{TraceID: id, SpanID: unknownSpan, Remote: true})
}

// NewUnsampledParent returns the traceparent of a new placeholder.
func NewUnsampledParent() string { return traceparent(newPlaceholder()) }

// MarkUnsampled returns a copy of ctx whose parent is a new placeholder, so that work done in it is not sampled.
func MarkUnsampled(ctx context.Context) context.Context {
	return trace.ContextWithRemoteSpanContext(ctx, newPlaceholder())
}

// IsUnsampled reports whether ctx derives from MarkUnsampled and has not joined a trace since.
func IsUnsampled(ctx context.Context) bool {
	return IsPlaceholder(trace.SpanContextFromContext(ctx))
}

// IsPlaceholder reports whether sc is unsampled and has the trace id of a placeholder.
func IsPlaceholder(sc trace.SpanContext) bool {
	id := sc.TraceID()
	return !sc.IsSampled() && binary.BigEndian.Uint32(id[placeholderOffset:]) == placeholderMark
}

// Unrecorded returns a span that stands for an attempt whose trace is unknown.
func Unrecorded() trace.Span { return trace.SpanFromContext(MarkUnsampled(context.Background())) }

// Inject adds the trace context and baggage of ctx to h. It does nothing if ctx has no trace or h
// already has one.
func Inject(ctx context.Context, h Headers) {
	sc := trace.SpanContextFromContext(ctx)
	if !sc.IsValid() || h.Get(protocol.HeaderTraceparent) != "" {
		return
	}
	h[protocol.HeaderTraceparent] = []string{traceparent(sc)}
	if sc.TraceState().Len() > 0 {
		h[protocol.HeaderTracestate] = []string{sc.TraceState().String()}
	}
	propagation.Baggage{}.Inject(ctx, h)
}

// Extract returns a copy of ctx with the trace context and baggage in h, or ctx itself if h has no
// valid trace.
func Extract(ctx context.Context, h Headers) context.Context {
	if h.Get(protocol.HeaderTraceparent) == "" {
		return ctx
	}
	sc := Parent(h)
	if !sc.IsValid() {
		return ctx
	}
	ctx = trace.ContextWithRemoteSpanContext(ctx, sc)
	if h.Get(protocol.HeaderBaggage) != "" {
		ctx = propagation.Baggage{}.Extract(ctx, h)
	}
	return ctx
}

// The environment variables that carry a context between processes.
const (
	envParent  = "TRACEPARENT"
	envState   = "TRACESTATE"
	envBaggage = "BAGGAGE"
)

// FromEnvironment returns a copy of ctx with the trace in the TRACEPARENT, TRACESTATE and BAGGAGE
// variables, if there is one.
func FromEnvironment(ctx context.Context, getenv func(string) string) context.Context {
	h := Headers{}
	for name, env := range map[string]string{
		protocol.HeaderTraceparent: envParent, protocol.HeaderTracestate: envState, protocol.HeaderBaggage: envBaggage,
	} {
		if v := strings.TrimSpace(getenv(env)); v != "" {
			h[name] = []string{v}
		}
	}
	clientwire.SanitizeTrace(h)
	return Extract(ctx, h)
}

// Environment returns the trace of ctx as environment variables for a child process. It includes
// empty variables, so that the child does not inherit another trace.
func Environment(ctx context.Context) []string {
	h := Headers{}
	Inject(ctx, h)
	return []string{
		envParent + "=" + h.Get(protocol.HeaderTraceparent),
		envState + "=" + h.Get(protocol.HeaderTracestate),
		envBaggage + "=" + h.Get(protocol.HeaderBaggage),
	}
}

// sampledIndex is the index of the last flags digit in a traceparent.
const sampledIndex = len("00-0123456789abcdef0123456789abcdef-0123456789abcdef-0")

// Sampled reports whether headers carry a sampled trace. The headers must have passed through
// clientwire.SanitizeTrace.
func Sampled(headers map[string][]string) bool {
	values := headers[protocol.HeaderTraceparent]
	if len(values) != 1 || len(values[0]) <= sampledIndex {
		return false
	}
	c := values[0][sampledIndex]
	if c >= 'a' {
		c -= 'a' - 10
	}
	return c&1 == 1
}

// Parent returns the span context in headers, or the zero value if there is none.
func Parent(headers map[string][]string) trace.SpanContext {
	h := Headers(headers)
	if h.Get(protocol.HeaderTraceparent) == "" {
		return trace.SpanContext{}
	}
	if h.Get(protocol.HeaderTracestate) == "" {
		if sc, ok := parse(h.Get(protocol.HeaderTraceparent)); ok {
			return sc
		}
	}
	ctx := propagation.TraceContext{}.Extract(context.Background(), h)
	return trace.SpanContextFromContext(ctx)
}

// parse is a fast path for the common form of a traceparent. It returns false for any other form,
// which the caller passes to the propagator.
func parse(value string) (trace.SpanContext, bool) {
	if len(value) != sampledIndex+1 || value[:3] != "00-" || value[35] != '-' || value[52:sampledIndex] != "-0" || value[sampledIndex]|1 != '1' {
		return trace.SpanContext{}, false
	}
	c := trace.SpanContextConfig{TraceFlags: trace.TraceFlags(value[sampledIndex] & 1), Remote: true}
	if !decode(c.TraceID[:], value[3:35]) || !decode(c.SpanID[:], value[36:52]) {
		return trace.SpanContext{}, false
	}
	sc := trace.NewSpanContext(c)
	return sc, sc.IsValid()
}

// decode reads lower-case hexadecimal digits.
func decode(to []byte, digits string) bool {
	var b [32]byte
	_, err := hex.Decode(to, b[:copy(b[:], digits)])
	return err == nil && !strings.ContainsAny(digits, "ABCDEF")
}

// traceparent formats sc as a traceparent header value.
func traceparent(sc trace.SpanContext) string {
	id, span := sc.TraceID(), sc.SpanID()
	var b [sampledIndex + 1]byte
	copy(b[:], "00-")
	hex.Encode(b[3:], id[:])
	b[35] = '-'
	hex.Encode(b[36:], span[:])
	copy(b[52:], "-0")
	b[sampledIndex] = '0' + byte(sc.TraceFlags()&trace.FlagsSampled)
	return string(b[:])
}

// WithParent returns a copy of headers, which may be nil, whose traceparent names sc. Within the same trace, the
// trace flags and all other headers are unchanged. For another trace, tracestate is removed.
func WithParent(headers map[string][]string, sc trace.SpanContext) map[string][]string {
	value, stored := traceparent(sc), Headers(headers).Get(protocol.HeaderTraceparent)
	copied := make(map[string][]string, len(headers)+1)
	maps.Copy(copied, headers)
	if len(stored) > sampledIndex && stored[3:35] == value[3:35] {
		value = value[:53] + stored[53:sampledIndex+1] // the fields of later versions are cut off
	} else {
		delete(copied, protocol.HeaderTracestate)
	}
	copied[protocol.HeaderTraceparent] = []string{value}
	return copied
}

// LastSpan returns the latest known span of a message: its last attempt in spans (see Refs), or else its publish.
func LastSpan(headers map[string][]string, spans string) trace.SpanContext {
	if len(spans) >= refBytes {
		return firstRef(spans)
	}
	return Parent(headers)
}

// ParentOfAttempt returns the parent of a message's next attempt, which is its publish. If the last attempt in spans
// has moved to another trace, it returns that attempt instead.
func ParentOfAttempt(headers map[string][]string, spans string) (_ trace.SpanContext, hasMoved bool) {
	published := Parent(headers)
	if last := firstRef(spans); last.IsValid() && last.TraceID() != published.TraceID() {
		return last, true
	}
	return published, false
}

// refBytes is the size of a span reference encoded by Ref.
const refBytes = 24

// Ref encodes the trace id and span id of sc, so that they can be stored with a message. It omits the
// span id if sc is not sampled.
func Ref(sc trace.SpanContext) string {
	id, span := sc.TraceID(), sc.SpanID()
	if !sc.IsSampled() {
		span = trace.SpanID{}
	}
	return string(append(id[:], span[:]...))
}

// Refs decodes concatenated results of Ref.
func Refs(spans string) []trace.SpanContext {
	var all []trace.SpanContext
	for ; len(spans) >= refBytes; spans = spans[refBytes:] {
		all = append(all, firstRef(spans))
	}
	return all
}

// firstRef decodes the first result of Ref in spans, and returns the zero value if there is none.
func firstRef(spans string) trace.SpanContext {
	if len(spans) < refBytes {
		return trace.SpanContext{}
	}
	c := trace.SpanContextConfig{
		TraceID: trace.TraceID([]byte(spans[:16])), SpanID: trace.SpanID([]byte(spans[16:refBytes])),
		TraceFlags: trace.FlagsSampled, Remote: true,
	}
	if !c.SpanID.IsValid() {
		c.SpanID, c.TraceFlags = unknownSpan, 0
	}
	return trace.NewSpanContext(c)
}
