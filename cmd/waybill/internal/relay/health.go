package relay

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/waybill-mq/waybill/internal/daemon"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// healthTimeout limits a probe's query of the database.
const healthTimeout = 5 * time.Second

// Health serves the probes of a relay. /healthz always returns 200, because a restart ends no outage. /readyz returns
// 503 with the reason unless the relay can write to its table and is connected to the mesh.
type Health struct {
	Table *Table

	mesh   atomic.Pointer[Mesh]
	checks singleflight.Group // probes need no login, so together they may use only one database connection
}

// MarkStarted records that the relay has connected to m.
func (h *Health) MarkStarted(m *Mesh) { h.mesh.Store(m) }

// Serve serves the probes at a HOST:PORT address until stop is called. The relay is not ready once ctx has ended.
// Serve returns INVALID_ARGS if it cannot listen.
func (h *Health) Serve(ctx context.Context, address string, log *slog.Logger) (stop func(), _ error) {
	return daemon.ServeProbes(ctx, address, log, func() string { return h.unreadyReason(ctx) })
}

// unreadyReason returns "" if the relay is ready. It omits the database's error, which can name hosts and users.
func (h *Health) unreadyReason(ctx context.Context) string {
	switch m := h.mesh.Load(); {
	case ctx.Err() != nil:
		return daemon.ReasonStopping
	case m == nil:
		return daemon.ReasonStarting
	case !m.isConnected():
		return "not connected to the mesh"
	}
	_, err, _ := h.checks.Do("", func() (any, error) {
		ctx, cancel := context.WithTimeout(ctx, healthTimeout)
		defer cancel()
		return nil, h.Table.Check(ctx)
	})
	if err != nil {
		return "cannot write to the outbox table: " + string(protocol.CodeOf(err))
	}
	return ""
}
