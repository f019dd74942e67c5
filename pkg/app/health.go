package app

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
)

// health serves the probes of a worker.
type health struct {
	client atomic.Pointer[client.Client] // nil while the worker starts
}

// listen serves the probes until stop is called. The end of ctx starts the drain.
func (h *health) listen(ctx context.Context, address string, log *slog.Logger) (stop func(), _ error) {
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", address)
	if err != nil {
		return nil, invalidf("failed to listen for health checks (%v): pass a free HOST:PORT to Health", err)
	}
	mux := http.NewServeMux()
	mux.Handle("GET /healthz", probe(h.checkLive))
	mux.Handle("GET /readyz", probe(func() error { return h.checkReady(ctx) }))
	server := &http.Server{Handler: mux, ReadTimeout: 5 * time.Second, WriteTimeout: 5 * time.Second}
	var serving sync.WaitGroup
	serving.Go(func() {
		if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			log.ErrorContext(ctx, "failed to serve health checks", "error", err)
		}
	})
	log.InfoContext(ctx, "serving health checks", "address", listener.Addr().String())
	return func() {
		_ = server.Close() // fails only if the listener is already closed
		serving.Wait()
	}, nil
}

func (h *health) checkLive() error {
	if c := h.client.Load(); c != nil {
		return c.CheckLive()
	}
	return nil
}

func (h *health) checkReady(ctx context.Context) error {
	switch c := h.client.Load(); {
	case ctx.Err() != nil:
		return errors.New("draining")
	case c == nil:
		return errors.New("starting")
	default:
		return c.CheckReady()
	}
}

func probe(check func() error) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		if err := check(); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		_, _ = io.WriteString(w, "ok\n") // the prober may have disconnected
	}
}
