package httpapi

import (
	"context"
	"net/http"

	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

// contextHeaders lists the W3C trace context headers.
var contextHeaders = []string{protocol.HeaderTraceparent, protocol.HeaderTracestate, protocol.HeaderBaggage}

// withTraceContext adds the trace context from each request's headers to the request's context.
func withTraceContext(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := tracing.Headers{}
		for _, name := range contextHeaders {
			if value := r.Header.Get(name); value != "" {
				h[name] = []string{value}
			}
		}
		clientwire.SanitizeTrace(h)
		if len(h) > 0 {
			r = r.WithContext(tracing.Extract(r.Context(), h))
		}
		next.ServeHTTP(w, r)
	})
}

// stripTraceHeaders removes the HTTP request's trace headers from m, so that the SDK client
// replaces them with those of its publish span, a child of the request's span. If tracing is
// disabled, the message keeps the request's headers.
func (s *publishAPI) stripTraceHeaders(ctx context.Context, m *client.Message) {
	if !s.tracing || !trace.SpanContextFromContext(ctx).IsValid() {
		return
	}
	for _, name := range contextHeaders {
		delete(m.Headers, name)
	}
}
