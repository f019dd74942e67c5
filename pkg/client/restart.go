package client

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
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
type restartWatch struct{ reconnected atomic.Pointer[time.Time] }

func (w *restartWatch) onReconnect() { w.reconnected.Store(new(time.Now())) }

// explains reports whether a restart may have caused err, the result of a request that was first sent at began. Such a request
// has had no effect.
func (w *restartWatch) explains(err error, began time.Time) bool {
	if e, ok := errors.AsType[*protocol.Error](err); !ok || !strings.HasPrefix(e.Message, noServicePrefix) {
		return false
	}
	at := w.reconnected.Load()
	return time.Since(began) < stopGrace || at != nil && time.Since(*at) < defaultRequestTimeout
}

// sendAcrossRestart calls send, and calls it again while a restart explains its error and ctx leaves time for that.
func (c *Client) sendAcrossRestart(ctx context.Context, send func(context.Context) (*nats.Msg, error)) (*nats.Msg, error) {
	for began := time.Now(); ; {
		reply, err := send(ctx)
		if !c.restart.explains(err, began) {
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
