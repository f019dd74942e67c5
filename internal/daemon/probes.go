package daemon

import (
	"cmp"
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// probeReadTimeout limits the time for reading a probe.
const probeReadTimeout = 5 * time.Second

// The reasons for unreadiness that all programs share.
const (
	ReasonStarting = "starting"
	ReasonStopping = "shutting down"
)

// ServeProbes serves the probes of an orchestrator over plain HTTP at a HOST:PORT address, until stop is called. An
// empty address serves nothing. It returns INVALID_ARGS if it cannot listen.
//
// /healthz always returns 200, because a restart ends no outage. /readyz returns 503 with the result of unreadyReason,
// or 200 if that is empty. Probes need no login, so the reason must not name hosts, users or data.
func ServeProbes(ctx context.Context, address string, log *slog.Logger, unreadyReason func() string) (stop func(), _ error) {
	if address == "" {
		return func() {}, nil
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", address)
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "failed to listen for health checks: %v; pass a free HOST:PORT to --health", err)
	}
	mux := http.NewServeMux()
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { writeProbe(w, "") })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) { writeProbe(w, unreadyReason()) })
	server := &http.Server{Handler: mux, ReadTimeout: probeReadTimeout}
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) }) // the probes themselves detect a failure
	log.Info("serving health checks", "address", listener.Addr().String())
	return func() {
		_ = server.Close()
		serving.Wait()
	}, nil
}

func writeProbe(w http.ResponseWriter, fault string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	if fault != "" {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
	_, _ = io.WriteString(w, cmp.Or(fault, "ok")+"\n")
}

// CheckShutdownDelay returns INVALID_ARGS if the value of --shutdown-delay is negative.
func CheckShutdownDelay(delay time.Duration) error {
	if delay < 0 {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid --shutdown-delay %v: must not be negative", delay)
	}
	return nil
}
