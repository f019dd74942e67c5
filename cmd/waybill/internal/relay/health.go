package relay

import (
	"cmp"
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/singleflight"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// healthTimeout limits the reading of a probe, and its query of the database.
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
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", address)
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "failed to listen for health checks: %v; pass a free HOST:PORT to --health", err)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { writeProbe(w, "") })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) { writeProbe(w, h.unreadyReason(ctx)) })
	server := &http.Server{Handler: mux, ReadTimeout: healthTimeout}
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) }) // the probes themselves detect a failure
	log.Info("serving health checks", "address", listener.Addr().String())
	return func() {
		_ = server.Close()
		serving.Wait()
	}, nil
}

// unreadyReason returns "" if the relay is ready. It omits the database's error, which can name hosts and users.
func (h *Health) unreadyReason(ctx context.Context) string {
	switch m := h.mesh.Load(); {
	case ctx.Err() != nil:
		return "shutting down"
	case m == nil:
		return "starting"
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

func writeProbe(w http.ResponseWriter, fault string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	if fault != "" {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	_, _ = io.WriteString(w, cmp.Or(fault, "ok")+"\n")
}
