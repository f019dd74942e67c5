package mesh

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go"
)

type responderWaitKey struct{}

// WithResponderWait makes Request, Query and Gather wait up to d for a service without responders on a NATS cluster.
// When a server stops, all instances of a service may be reconnecting at once.
func WithResponderWait(ctx context.Context, d time.Duration) context.Context {
	return context.WithValue(ctx, responderWaitKey{}, d)
}

// awaitResponders calls send, and calls it again as WithResponderWait allows while it reports no responders.
func awaitResponders(ctx context.Context, nc *nats.Conn, send func() (*nats.Msg, error)) (*nats.Msg, error) {
	wait, _ := ctx.Value(responderWaitKey{}).(time.Duration)
	for began := time.Now(); ; {
		msg, err := send()
		if !errors.Is(err, nats.ErrNoResponders) || time.Since(began) >= wait {
			return msg, err
		}
		if isSingle := nc.ConnectedClusterName() == "" && nc.IsConnected(); isSingle || !Sleep(ctx, ownerRetryInterval) {
			return msg, err
		}
	}
}
