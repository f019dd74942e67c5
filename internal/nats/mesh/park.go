package mesh

import (
	"context"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// maxParked limits the parked requests of one endpoint. maxPendingBytesPerUser limits each user to about a quarter.
const maxParked = 16384

type parkingKey struct{}

// parking lets a request give up its slots.
type parking struct {
	endpoint *Subscription
	release  func()
}

// Park is for a handler that is about to wait for an event. Its request stops counting toward the concurrency limits of
// the endpoint, unless too many are parked. The returned context also ends when the endpoint is drained. The handler
// must call done before it returns.
func Park(ctx context.Context) (_ context.Context, done func()) {
	p, ok := ctx.Value(parkingKey{}).(parking)
	if !ok {
		return ctx, func() {}
	}
	if p.endpoint.parked.Add(1) <= maxParked {
		p.release()
	}
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(p.endpoint.serving, func() { cancel(errInterrupted) })
	return ctx, func() {
		stop()
		cancel(nil)
		p.endpoint.parked.Add(-1)
	}
}

// errInterrupted is the reply to a request whose handler was canceled. Requesters recognize it by its message.
var errInterrupted = protocol.Errorf(protocol.CodeTimeout, "the service stopped or ran out of time during the request, which may have taken effect: check the result, or repeat the request")

// RepeatInterrupted calls send, an idempotent request, a second time if the instance that received it stopped before it
// had a result. Another instance then receives the request.
func RepeatInterrupted[R any](send func() (R, error)) (R, error) {
	reply, err := send()
	if err == nil || protocol.AsError(err).Message != errInterrupted.Message {
		return reply, err
	}
	if again, err := send(); !IsNoResponders(err) {
		return again, err
	}
	return reply, err // the first request may have taken effect
}
