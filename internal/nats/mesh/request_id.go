package mesh

import (
	"context"
	"crypto/rand"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

type requestIDKey struct{}

// WithRequestID returns a context whose requests share a new clientwire.HeaderRequestID.
func WithRequestID(ctx context.Context) context.Context {
	return context.WithValue(ctx, requestIDKey{}, rand.Text())
}

// RequestID returns the clientwire.HeaderRequestID of the request to a NamedEndpoint, or a new one if it has none.
func RequestID(ctx context.Context) string {
	if m, ok := ctx.Value(requestKey{}).(*nats.Msg); ok && m.Header.Get(clientwire.HeaderRequestID) != "" {
		return m.Header.Get(clientwire.HeaderRequestID)
	}
	return rand.Text()
}
