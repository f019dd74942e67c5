package httpapi

import (
	"context"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
)

const (
	// failoverWait is how long a request waits while the gateway or a service connects to another server of a NATS cluster.
	failoverWait         = 3 * time.Second
	failoverPollInterval = 20 * time.Millisecond
)

// connectionCheck reports whether the gateway is connected to NATS.
type connectionCheck func(ctx context.Context) bool

// newConnectionCheck returns the check for nc, which must be connected. On a cluster, the check waits for a reconnect,
// so that the restart of one server fails no request.
func newConnectionCheck(nc *nats.Conn) connectionCheck {
	isClustered := nc.ConnectedClusterName() != ""
	return func(ctx context.Context) bool {
		for began := time.Now(); !nc.IsConnected(); {
			if !isClustered || time.Since(began) >= failoverWait || !mesh.Sleep(ctx, failoverPollInterval) {
				return false
			}
		}
		return true
	}
}
