//go:build !no_pulsar

package pulsar

import (
	"context"
	"time"

	"golang.org/x/sync/semaphore"
)

const (
	// maxAdminRequests limits a router's requests that one address of the admin API has not answered.
	maxAdminRequests = 32
	// abandonTimeout is how long such a request continues without its caller. Pulsar's own timeouts are no longer.
	abandonTimeout = time.Minute
)

// requestLimit bounds the work that a router leaves on the admin API. Pulsar continues a request whose client has left, so
// replacing each one that times out would overload a slow broker. Pulsar 5.0 can also lose one of its 1,024 request slots for
// each, and then answers nothing until it restarts. A request therefore keeps its connection and its place until it is
// answered, even if its caller has stopped waiting.
type requestLimit struct {
	ctx    context.Context //nolint:containedctx // the driver's lifetime
	cancel context.CancelFunc
	slots  map[string]*semaphore.Weighted // by address, so that a hung broker does not delay the others
}

func newRequestLimit(addresses []string) *requestLimit {
	l := &requestLimit{slots: make(map[string]*semaphore.Weighted)}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	for _, address := range addresses {
		l.slots[address] = semaphore.NewWeighted(maxAdminRequests)
	}
	return l
}

// do calls send on another goroutine once address has a free slot. It waits for the response until ctx ends, and for at
// most callTimeout.
func (l *requestLimit) do(ctx context.Context, address string, send func(context.Context) response) response {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	if err := l.slots[address].Acquire(ctx, 1); err != nil {
		return response{err: err}
	}
	done := make(chan response, 1)
	go func() { //nolint:contextcheck // the request outlives its caller
		defer l.slots[address].Release(1)
		sending, cancel := context.WithTimeout(l.ctx, abandonTimeout)
		defer cancel()
		done <- send(sending)
	}()
	select {
	case r := <-done:
		return r
	case <-ctx.Done():
		return response{err: ctx.Err()}
	}
}

// close ends the requests in progress, and waits for their goroutines until ctx ends.
func (l *requestLimit) close(ctx context.Context) {
	l.cancel()
	for _, slots := range l.slots {
		if slots.Acquire(ctx, maxAdminRequests) == nil {
			slots.Release(maxAdminRequests)
		}
	}
}
