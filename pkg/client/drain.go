package client

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"
)

// maxCancelGrace limits how long a shutdown waits for canceled handlers to return.
const maxCancelGrace = 5 * time.Second

// drainTimes returns how long handlers may run before they are canceled, and how long they then
// have to return. Both periods end before the deadline of ctx.
func drainTimes(ctx context.Context, timeout time.Duration) (finish, grace time.Duration) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return timeout, maxCancelGrace
	}
	left := max(time.Until(deadline), 0)
	grace = min(left/10, maxCancelGrace)
	return min(timeout, left-2*grace), grace
}

// waitFor reports whether ended is closed before d elapses and before ctx is done.
func waitFor(ctx context.Context, ended <-chan struct{}, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ended:
		return true
	default:
	}
	select {
	case <-ended:
		return true
	case <-timer.C:
		return false
	case <-ctx.Done():
		return false
	}
}

// drainSubscription unsubscribes after the messages already received have been processed.
func drainSubscription(ctx context.Context, sub *nats.Subscription) {
	closed := make(chan struct{})
	sub.SetClosedHandler(func(string) { close(closed) })
	if sub.Drain() != nil {
		_ = sub.Unsubscribe() // disconnected, so the server has already dropped the subscription
		return
	}
	waitFor(ctx, closed, maxCancelGrace)
}

// awaitHandlers waits until ended is closed. After the drain timeout, it cancels the handlers and waits
// for a grace period. It reports whether the handlers have ended.
func (c *Client) awaitHandlers(ctx context.Context, ended <-chan struct{}, cancel context.CancelCauseFunc) bool {
	timeout, grace := drainTimes(ctx, c.drainTimeout)
	finished := waitFor(ctx, ended, timeout)
	cancel(errShutdown)
	return finished || waitFor(ctx, ended, grace)
}
