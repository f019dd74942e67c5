package tracing

import (
	"sync"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/trace"
)

// bufferedSpan collects attributes and sets them in one call when the span ends, because the SDK
// copies the existing attributes on every call.
type bufferedSpan struct {
	trace.Span

	attributes *[]attribute.KeyValue // nil after End
}

// typicalAttributes is the initial capacity of an attribute buffer.
const typicalAttributes = 16

var attributePool = sync.Pool{New: func() any {
	attributes := make([]attribute.KeyValue, 0, typicalAttributes)
	return &attributes
}}

func newBufferedSpan(span trace.Span) *bufferedSpan {
	return &bufferedSpan{Span: span, attributes: attributePool.Get().(*[]attribute.KeyValue)} //nolint:errcheck,forcetypeassert // nothing else is put there
}

// SetAttributes buffers the attributes until End.
func (p *bufferedSpan) SetAttributes(more ...attribute.KeyValue) {
	if p.attributes != nil {
		*p.attributes = append(*p.attributes, more...)
	}
}

// End sets the buffered attributes on the underlying span and ends it.
func (p *bufferedSpan) End(options ...trace.SpanEndOption) {
	all := p.attributes
	if all == nil {
		return
	}
	p.attributes = nil
	p.Span.SetAttributes(*all...)
	clear(*all)
	*all = (*all)[:0]
	attributePool.Put(all)
	p.Span.End(options...)
}
