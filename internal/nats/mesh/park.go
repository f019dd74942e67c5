package mesh

import "context"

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
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(p.endpoint.serving, cancel)
	return ctx, func() {
		stop()
		cancel()
		p.endpoint.parked.Add(-1)
	}
}
