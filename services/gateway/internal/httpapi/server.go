// Package httpapi serves the gateway's HTTP API, its OpenAPI document, the health endpoints and the console.
package httpapi

import (
	"cmp"
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/services/gateway/diagnose"
	"github.com/waybill-mq/waybill/services/gateway/internal/metrics"

	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	readTimeout  = 30 * time.Second
	writeTimeout = lookupTimeout + operationTimeout + 10*time.Second
	idleTimeout  = 2 * time.Minute
	maxHeaders   = 2 * protocol.MaxHeaderBytes // message headers plus standard HTTP headers
	maxStreams   = 60                          // of one HTTP/2 connection
	streamWindow = 64 << 10
)

// Options holds the components that the handlers use. All are required, except Users and Hosts.
type Options struct {
	Version    string
	Tracing    bool               // the client records a span for each publish
	Conn       *nats.Conn         // carries operator requests
	Client     *client.Client     // publishes messages and calls functions
	Users      *users.Revocations // verifies bearer tokens; nil disables authentication
	Hosts      Hosts
	Monitor    *diagnose.Monitor
	Reconciler *metrics.Reconciler
	Metrics    http.Handler
	Logger     *slog.Logger

	// NodeUnreadyReason, which is optional, decides the status of /readyz, whose body then lists only the service
	// instances named Instance.
	NodeUnreadyReason func() string
	Instance          string
	// IsIsolated, which is optional, reports whether the gateway's node is cut off from the majority of its cluster.
	IsIsolated func() bool
	// Leaving, which is optional, becomes true when the gateway is about to stop.
	Leaving *atomic.Bool
	// TraceURL, which is optional, is the template of the console's links to traces.
	TraceURL string

	// onShutdown arranges for f to be called when the server starts to shut down. NewServer sets it.
	onShutdown func(f func()) (stop func() bool)
}

// NewServer returns an HTTP server with all routes, limits and timeouts. It is not yet listening.
func NewServer(o Options) *http.Server {
	running, shutDown := context.WithCancel(context.Background())
	o.onShutdown = func(f func()) func() bool { return context.AfterFunc(running, f) }
	o.Leaving = cmp.Or(o.Leaving, new(atomic.Bool))
	mux := http.NewServeMux()
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { writeText(w, http.StatusOK, "ok\n") })
	mux.Handle("GET /metrics", requireRole(metricsRole, o.Metrics))
	g := &guard{hosts: o.Hosts, users: o.Users, isConnected: newConnectionCheck(o.Conn), log: o.Logger}
	addAPI(mux, o, g)
	addConsole(mux, o, g)
	handler := g.protect(withTraceContext(withProblemErrors(mux)))
	if o.IsIsolated != nil {
		handler = refuseWritesWhenIsolated(o.IsIsolated, handler)
	}
	server := &http.Server{
		Handler:           closeWhenLeaving(o.Leaving, handler),
		ReadHeaderTimeout: readTimeout / 3, // also limits the TLS handshake
		ReadTimeout:       readTimeout,
		WriteTimeout:      writeTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeaders,
		ErrorLog:          slog.NewLogLogger(o.Logger.Handler(), slog.LevelDebug),
		// Streams that wait for the body budget must not use up the flow control window of their connection.
		HTTP2: &http.HTTP2Config{MaxConcurrentStreams: maxStreams, MaxReceiveBufferPerStream: streamWindow, MaxReceiveBufferPerConnection: (maxStreams + 1) * streamWindow},
	}
	server.RegisterOnShutdown(shutDown)
	return server
}

// closeWhenLeaving ends the connection of each request that arrives once leaving is set. On HTTP/2, net/http sends
// GOAWAY instead of the header. Server.SetKeepAlivesEnabled would also close the idle connections, which fails the
// requests that are on their way.
func closeWhenLeaving(leaving *atomic.Bool, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if leaving.Load() {
			w.Header().Set("Connection", "close")
		}
		next.ServeHTTP(w, r)
	})
}

// refuseWritesWhenIsolated ends every connection after its response while the node is isolated, so that a load balancer
// can choose another node. Without authentication, reads remain possible for diagnosis.
func refuseWritesWhenIsolated(isIsolated func() bool, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if isIsolated() {
			w.Header().Set("Connection", "close")
			if r.Method != http.MethodGet && r.Method != http.MethodHead && strings.HasPrefix(r.URL.Path, "/api/") {
				WriteError(w, protocol.Errorf(protocol.CodeUnavailable, "this node cannot reach a quorum of its cluster, and nothing was changed: send the request to another node"))
				return
			}
		}
		next.ServeHTTP(w, r)
	})
}

func writeText(w http.ResponseWriter, status int, text string) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.WriteHeader(status)
	_, _ = w.Write([]byte(text)) // fails only if the client has disconnected
}

func writeJSON(w http.ResponseWriter, status int, mediaType string, document any) {
	body, err := json.Marshal(document)
	if err != nil {
		writeText(w, http.StatusInternalServerError, "failed to encode the response\n")
		return
	}
	w.Header().Set("Content-Type", mediaType)
	w.WriteHeader(status)
	_, _ = w.Write(append(body, '\n')) // fails only if the client has disconnected
}
