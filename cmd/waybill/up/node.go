package up

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/internal/daemon"
	"github.com/waybill-mq/waybill/internal/security/certs"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/gateway"
)

// probeTimeout limits the time for reading a request to the startupProbes.
const probeTimeout = 10 * time.Second

// Durability describes the guarantee for acknowledged publishes that are stored in NATS files.
func (o Options) Durability() string {
	const replicated = "publishes are on a majority of the replicas before they are acknowledged"
	switch {
	case !o.IsClustered():
		return o.Sync.String()
	case o.Sync == 0:
		return replicated + ", and on their disks (fsync) unless another node sets a --sync interval"
	default:
		return replicated + ", and on this node's disk within " + time.Duration(o.Sync).String() + ": a power failure may lose the most recent ones"
	}
}

// publicHost returns the host of o.Advertise instead of a wildcard listen host. The nodes of a cluster
// may share a certificate, which then does not tell which host is this node's.
func (o Options) publicHost(listen string) string {
	if host, _, err := net.SplitHostPort(o.Advertise); err == nil && net.ParseIP(listen).IsUnspecified() {
		return host
	}
	return listen
}

// unreadyReason returns "" if the node's services have started and its replicas have caught up.
func (m *Mesh) unreadyReason() string {
	select {
	case <-m.stopping:
		return daemon.ReasonStopping
	default:
	}
	if !m.isServing.Load() {
		return daemon.ReasonStarting
	}
	return m.nats.UnreadyReason()
}

// startupProbes serves the HTTP address of a cluster node until its gateway starts. A node may wait
// for its peers indefinitely, and an orchestrator must not restart it for that. /healthz returns 200,
// and every other path 503 with the reason for the wait. Except on /readyz, that is an UNAVAILABLE problem.
type startupProbes struct {
	reason atomic.Pointer[string]
	stop   func() // nil before listen
}

// listen starts serving on o.HTTP, with TLS if cert is not nil. It returns UNAVAILABLE if the address
// is in use.
func (p *startupProbes) listen(ctx context.Context, o *Options, cert *certs.Reloader) error {
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", o.HTTP)
	if err != nil {
		return protocol.Errorf(protocol.CodeUnavailable, "failed to listen for HTTP on %s: %v; free the address or choose another with --http", o.HTTP, err)
	}
	isPublic := o.UsersFile == "" // a secured mesh shows reasons only to its users
	server := &http.Server{
		Handler:     http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { p.respond(w, r, isPublic) }),
		ReadTimeout: probeTimeout, ErrorLog: slog.NewLogLogger(o.Logger.Handler(), slog.LevelDebug),
	}
	serve := server.Serve
	if cert != nil {
		server.TLSConfig = cert.ServerConfig()
		serve = func(l net.Listener) error { return server.ServeTLS(l, "", "") }
	}
	var serving sync.WaitGroup
	serving.Go(func() { _ = serve(listener) }) // a failure affects only the probes, which report it themselves
	p.stop = sync.OnceFunc(func() {
		_, _ = server.Close(), listener.Close() // either may have closed the listener
		serving.Wait()
	})
	return nil
}

// close frees the address, if listen was called. It may be called repeatedly.
func (p *startupProbes) close() {
	if p.stop != nil {
		p.stop()
	}
}

func (p *startupProbes) setReason(reason string) { p.reason.Store(&reason) }

func (p *startupProbes) respond(w http.ResponseWriter, r *http.Request, withReason bool) {
	w.Header().Set("Connection", "close") // the gateway cannot take over an open connection
	if r.URL.Path == "/healthz" {
		_, _ = io.WriteString(w, "ok\n") // fails only if the client has disconnected
		return
	}
	text := "its log shows what it is waiting for"
	if reason := p.reason.Load(); reason != nil && withReason {
		text = *reason
	}
	if r.URL.Path == "/readyz" {
		http.Error(w, "not ready:\n- the node is starting: "+text, http.StatusServiceUnavailable)
		return
	}
	gateway.WriteError(w, protocol.Errorf(protocol.CodeUnavailable, "the node is starting: %s; the request had no effect, so repeat it later or on another node", text))
}
