package client

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// noServicePrefix starts the message of the error for a request that no service has received.
	noServicePrefix = "no service is available for "
	// stopGrace is how long a single node may keep its connections after its services have stopped.
	stopGrace = 2 * time.Second
)

// restartWatch distinguishes the restart of a single node from a missing service. The node stops its services before NATS,
// and starts them after it. It is safe for concurrent use.
type restartWatch struct {
	mu            sync.Mutex
	reconnectedAt time.Time
	inFlight      map[*context.CancelCauseFunc]struct{}
}

// errReconnected ends a request that was sent on an earlier connection.
var errReconnected = errors.New("the connection was replaced")

func (w *restartWatch) onReconnect() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.reconnectedAt = time.Now()
	for cancel := range w.inFlight {
		(*cancel)(errReconnected)
	}
}

// send calls request once, and ends that call at a reconnect. It then returns errReconnected.
func (w *restartWatch) send(ctx context.Context, request func(context.Context) (*nats.Msg, error)) (*nats.Msg, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	w.mu.Lock()
	if w.inFlight == nil {
		w.inFlight = map[*context.CancelCauseFunc]struct{}{}
	}
	w.inFlight[&cancel] = struct{}{}
	w.mu.Unlock()
	reply, err := request(ctx)
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.inFlight, &cancel)
	if reply == nil && errors.Is(context.Cause(ctx), errReconnected) {
		return nil, errReconnected
	}
	return reply, err
}

// explains reports whether a restart may have caused err, the result of a request that was first sent at began. Such a request
// has had no effect.
func (w *restartWatch) explains(err error, began time.Time) bool {
	if e, ok := errors.AsType[*protocol.Error](err); !ok || !strings.HasPrefix(e.Message, noServicePrefix) {
		return false
	}
	return time.Since(began) < stopGrace || w.hasJustReconnected()
}

// hasJustReconnected reports whether the services and other clients may still be absent after a restart.
func (w *restartWatch) hasJustReconnected() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return time.Since(w.reconnectedAt) < defaultRequestTimeout
}

// sendAcross calls request, which must be idempotent. It calls it again after a reconnect, and while a restart explains its
// error and ctx leaves time for that.
func (w *restartWatch) sendAcross(ctx context.Context, request func(context.Context) (*nats.Msg, error)) (*nats.Msg, error) {
	for began := time.Now(); ; {
		reply, err := w.send(ctx, request)
		if errors.Is(err, errReconnected) {
			continue
		}
		if !w.explains(err, began) {
			return reply, err
		}
		select {
		case <-time.After(repeatDelay):
		case <-ctx.Done():
			if errors.Is(ctx.Err(), context.Canceled) {
				return nil, ctx.Err()
			}
			return nil, err
		}
	}
}
