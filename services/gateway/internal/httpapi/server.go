// Package httpapi serves the gateway's HTTP API, its OpenAPI document and the health endpoints.
package httpapi

import (
	"encoding/json"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/services/gateway/diagnose"
	"github.com/waybill-mq/waybill/services/gateway/internal/metrics"
	"github.com/waybill-mq/waybill/services/gateway/internal/webhook"

	"github.com/waybill-mq/waybill/internal/bind"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	readTimeout  = 30 * time.Second
	writeTimeout = operationTimeout + 10*time.Second
	idleTimeout  = 2 * time.Minute
	maxHeaders   = 2 * protocol.MaxHeaderBytes // message headers plus standard HTTP headers
)

// Options holds the components that the handlers use. All of them are required.
type Options struct {
	Version    string
	Tracing    bool           // the client records a span for each publish
	Conn       *nats.Conn     // carries operator requests
	Client     *client.Client // publishes messages and calls functions
	Webhooks   *webhook.Store
	Monitor    *diagnose.Monitor
	Reconciler *metrics.Reconciler
	Metrics    http.Handler
	Logger     *slog.Logger
}

// NewServer returns an HTTP server with all routes, limits and timeouts. It is not yet listening.
func NewServer(o Options) *http.Server {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { writeText(w, http.StatusOK, "ok\n") })
	mux.Handle("GET /metrics", o.Metrics)
	addAPI(mux, o)
	return &http.Server{
		Handler:           withTraceContext(localOnly(withProblemErrors(mux))),
		ReadHeaderTimeout: readTimeout / 3,
		ReadTimeout:       readTimeout,
		WriteTimeout:      writeTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeaders,
		ErrorLog:          slog.NewLogLogger(o.Logger.Handler(), slog.LevelDebug),
	}
}

// localOnly rejects requests whose Host is not a loopback name, which prevents DNS rebinding. It
// also rejects cross-origin requests that modify state, based on Sec-Fetch-Site and Origin.
func localOnly(next http.Handler) http.Handler {
	origin := http.NewCrossOriginProtection()
	origin.SetDenyHandler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		writeError(w, protocol.Errorf(protocol.CodeForbidden, "cross-origin requests that modify state are not allowed"))
	}))
	same := origin.Handler(next)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("X-Frame-Options", "DENY")
		w.Header().Set("Cache-Control", "no-store")
		if !bind.IsLoopback(hostOf(r.Host)) {
			writeError(w, protocol.Errorf(protocol.CodeForbidden, "invalid Host header: this gateway serves only localhost and loopback addresses"))
			return
		}
		same.ServeHTTP(w, r)
	})
}

// hostOf returns the host of a Host header, without port and brackets.
func hostOf(header string) string {
	if host, _, err := net.SplitHostPort(header); err == nil {
		return host
	}
	return strings.TrimSuffix(strings.TrimPrefix(header, "["), "]")
}

func writeText(w http.ResponseWriter, status int, text string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.WriteHeader(status)
	_, _ = w.Write([]byte(text)) // fails only if the client has disconnected
}

func writeJSON(w http.ResponseWriter, status int, document any) {
	body, err := json.Marshal(document)
	if err != nil {
		writeText(w, http.StatusInternalServerError, "failed to encode the response\n")
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	_, _ = w.Write(append(body, '\n')) // fails only if the client has disconnected
}
