// Package gateway implements the HTTP gateway. It serves publishing, administration, health checks
// and metrics by sending requests to the other services, and it delivers webhooks. It stores no
// messages.
package gateway

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"
	"go.opentelemetry.io/otel"

	"github.com/waybill-mq/waybill/internal/daemon"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/ops/pause"
	"github.com/waybill-mq/waybill/internal/ops/upgrade"
	"github.com/waybill-mq/waybill/internal/security/bind"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/services/gateway/diagnose"
	"github.com/waybill-mq/waybill/services/gateway/internal/console"
	"github.com/waybill-mq/waybill/services/gateway/internal/egress"
	"github.com/waybill-mq/waybill/services/gateway/internal/httpapi"
	"github.com/waybill-mq/waybill/services/gateway/internal/metrics"
	"github.com/waybill-mq/waybill/services/gateway/internal/webhook"
)

const serviceName = "gateway"

// DefaultListen is the default HTTP listen address.
const DefaultListen = "127.0.0.1:8000"

// DefaultReconcile is the default interval between background reconciliations, which compare the
// message counters with the stored messages to detect loss.
const DefaultReconcile = 5 * time.Minute

// DefaultMetricsRoutes is the default number of routes that have their own series in /metrics.
const DefaultMetricsRoutes = 500

// tracerName is the instrumentation scope of the gateway's spans.
const tracerName = "github.com/waybill-mq/waybill/services/gateway"

// Options configures a Service.
type Options struct {
	Mesh mesh.ConnectOptions
	// Instance is the unique name of this instance and must be a single subject token. The default
	// is a random name.
	Instance string
	Version  string
	Logger   *slog.Logger // nil disables logging
	// Listen is the HTTP address as host:port. Port 0 selects a free port. The host must be a
	// loopback address, unless Auth and TLS or else Insecure are set. The default is DefaultListen.
	Listen string
	// Bind opens the listener for the address Listen. The default is net.ListenConfig.Listen.
	Bind func(ctx context.Context, network, address string) (net.Listener, error)
	// NodeUnreadyReason, if not nil, decides the status of /readyz, and returns "" for 200. A cluster node sets it, so
	// that it stays ready while another node is not. By default, /readyz covers all service instances.
	NodeUnreadyReason func() string
	// IsIsolated, if not nil, reports whether the gateway's node is cut off from the majority of its cluster. The gateway
	// then refuses API requests other than GET and HEAD with UNAVAILABLE, and ends each connection after one response.
	IsIsolated func() bool
	// ShutdownDelay is how long AnnounceStop waits. The default is 0.
	ShutdownDelay time.Duration
	// Auth requires the bearer token of a user with a sufficient role on every request, except
	// for the health probes, the API documentation and the console's files.
	Auth bool
	// TLS makes the gateway serve HTTPS instead of HTTP. It must provide a server certificate.
	TLS *tls.Config
	// Insecure permits a Listen address other than loopback without Auth and TLS. It also permits
	// running without Auth although NATS requires credentials.
	Insecure bool
	// AllowedHosts lists the host names and IP addresses, without ports, that the Host header of a
	// request may name. Loopback hosts are always allowed, and "*" allows every host. If the list is
	// empty, a gateway with Auth allows every host, and one with only Insecure every IP address.
	AllowedHosts []string
	// TraceURL is the template of the console's links to traces: an HTTP or HTTPS URL in which {trace_id}
	// and {span_id} are replaced. If it is empty, the console shows trace IDs without links.
	TraceURL string
	// Reconcile is the interval between background reconciliations for /metrics. A negative value
	// disables them. The default is DefaultReconcile.
	Reconcile time.Duration
	// MetricsRoutes is the number of routes that have their own series in /metrics, at most
	// wire.MaxStatsRoutes. The others share one. The default is DefaultMetricsRoutes.
	MetricsRoutes int
	// Drain is how long Stop waits for active webhook calls before it cancels them and requeues
	// their messages. The default is client.DefaultDrainTimeout.
	Drain time.Duration
	// WebhookSecrets is the directory of webhook secret files. If it is empty, webhooks cannot use
	// secret files.
	WebhookSecrets string
	// WebhookAllow and WebhookDeny list the targets that webhooks may and may not call, as CIDR
	// ranges, IP addresses, host names or *.suffix. WebhookDeny takes precedence, and a non-empty
	// WebhookAllow permits only what it lists. Link-local and cloud metadata addresses are denied
	// unless WebhookAllow lists them. So are loopback and private addresses if the gateway
	// authenticates requests or listens on an address other than loopback.
	WebhookAllow, WebhookDeny []string
}

// Service is one instance of the gateway.
type Service struct {
	o   Options
	log *slog.Logger

	hosts   httpapi.Hosts
	targets *egress.Policy
	address string
	leaving atomic.Bool // set by AnnounceStop
	pause   pause.State

	stop mesh.Lifecycle
}

// New returns a service that is ready to start. It returns INVALID_NAME if Instance is not a valid
// subject token, INVALID_ARGS if Listen, AllowedHosts, MetricsRoutes, ShutdownDelay or TraceURL is invalid, and FORBIDDEN if
// Listen is not a loopback address and neither Auth with TLS nor Insecure is set.
func New(o Options) (*Service, error) {
	o.Instance = cmp.Or(o.Instance, nuid.Next())
	o.Listen = cmp.Or(o.Listen, DefaultListen)
	o.Reconcile = cmp.Or(o.Reconcile, DefaultReconcile)
	o.MetricsRoutes = cmp.Or(o.MetricsRoutes, DefaultMetricsRoutes)
	o.Drain = cmp.Or(o.Drain, client.DefaultDrainTimeout)
	o.Mesh.Name = cmp.Or(o.Mesh.Name, "waybill-"+serviceName)
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	log := o.Logger.With("service", serviceName)
	o.Mesh.Logger = cmp.Or(o.Mesh.Logger, log)
	if err := cmp.Or(scope.CheckToken(o.Instance), daemon.CheckShutdownDelay(o.ShutdownDelay)); err != nil {
		return nil, err
	}
	if o.MetricsRoutes < 1 || o.MetricsRoutes > wire.MaxStatsRoutes {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid --metrics-routes %d: use 1 to %d", o.MetricsRoutes, wire.MaxStatsRoutes)
	}
	host, _, err := net.SplitHostPort(o.Listen)
	if err != nil {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid HTTP listen address %q: use <host>:<port>, such as %s", o.Listen, DefaultListen)
	}
	if err := bind.Check("HTTP", host, o.Auth && o.TLS != nil, o.Insecure, log); err != nil {
		return nil, err
	}
	hosts, err := httpapi.NewHosts(o.AllowedHosts, o.Auth, o.Insecure)
	if err != nil {
		return nil, err
	}
	if err := console.CheckTraceURL(o.TraceURL); err != nil {
		return nil, err
	}
	targets, err := egress.New(egress.Options{Allow: o.WebhookAllow, Deny: o.WebhookDeny, DenyPrivate: o.Auth || !bind.IsLoopback(host)})
	if err != nil {
		return nil, err
	}
	return &Service{o: o, log: log, hosts: hosts, targets: targets}, nil
}

// Start connects to NATS and begins serving HTTP. If NATS is not reachable before ctx ends or the
// address is in use, it releases all resources and returns UNAVAILABLE. It returns FORBIDDEN if NATS
// requires credentials and neither Auth nor Insecure is set. It does not wait for the other
// services; /readyz reports their state. Start must be called only once.
func (s *Service) Start(ctx context.Context) error {
	if err := s.start(ctx); err != nil {
		return errors.Join(err, s.Stop(context.WithoutCancel(ctx)))
	}
	return nil
}

func (s *Service) start(ctx context.Context) error {
	nc, err := s.stop.Connect(ctx, s.o.Mesh)
	if err != nil {
		return err
	}
	if err := s.o.checkAuth(nc, s.log); err != nil {
		return err
	}
	member, err := upgrade.Join(ctx, nc, upgrade.Options{
		Service: serviceName, Instance: s.o.Instance, Version: s.o.Version, Gate: format.NewGate(format.Current()), Pause: &s.pause,
		OnUnsupported: s.stop.End, Logger: s.log,
	})
	if err != nil {
		return err
	}
	s.stop.Add("format level", member.Stop)
	sdk, err := s.connectClient(ctx)
	if err != nil {
		return err
	}
	s.stop.Add("client", sdk.Close)
	options := mesh.ServiceOptions{Name: serviceName, Instance: s.o.Instance, Version: s.o.Version, Logger: s.log}
	var accounts *users.Revocations
	if s.o.Auth {
		store, err := s.openUsers(ctx, nc)
		if err != nil {
			return err
		}
		store.IsIsolated = s.o.IsIsolated
		options.CheckSender, accounts = store.CheckNotRemoved, users.NewRevocations(store, s.log)
		s.stop.Go("revocations", accounts.Run)
	}
	endpoints, err := mesh.NewService(nc, options)
	if err != nil {
		return err
	}
	s.stop.Add("endpoints", endpoints.Stop)
	webhooks, err := webhook.Open(ctx, nc, webhook.Options{SecretsDir: s.o.WebhookSecrets, Targets: s.targets, Logger: s.log})
	if err != nil {
		return err
	}
	if cmp.Or(os.Getenv("HTTPS_PROXY"), os.Getenv("https_proxy"), os.Getenv("HTTP_PROXY"), os.Getenv("http_proxy")) != "" {
		s.log.Info("webhooks do not use HTTP_PROXY or HTTPS_PROXY, because their target addresses are checked when connecting")
	}
	reconciler := metrics.NewReconciler(func(ctx context.Context) (admin.Reconciliation, error) { return admin.Reconcile(ctx, nc) }, s.log)
	collector := metrics.NewCollector(nc, reconciler, s.o.MetricsRoutes, s.log)
	collector.TLS = s.o.TLS
	monitor := diagnose.NewMonitor(diagnose.Options{NC: nc, Connect: s.connectClient, Logger: s.log})

	s.stop.Go("webhooks", s.pause.Defer(webhook.NewDispatcher(webhooks, sdk, collector.CountWebhookCall).Run)) // stops within Options.Drain
	if err := s.addEndpoints(endpoints, webhooks, monitor); err != nil {
		return err
	}
	err = s.listen(ctx, httpapi.NewServer(httpapi.Options{
		Version: s.o.Version, Tracing: tracing.New(otel.GetTracerProvider(), tracerName, s.o.Version) != nil, Logger: s.log,
		Conn: nc, Client: sdk, Users: accounts, Hosts: s.hosts, Monitor: monitor, Reconciler: reconciler, Metrics: collector.Handler(),
		Instance: s.o.Instance, NodeUnreadyReason: s.o.NodeUnreadyReason, IsIsolated: s.o.IsIsolated,
		Leaving: &s.leaving, TraceURL: s.o.TraceURL,
	}))
	if err != nil {
		return err
	}
	monitor.Refresh(ctx)
	s.stop.Go("diagnostic targets", monitor.Run)
	if s.o.Reconcile > 0 {
		s.stop.Go("reconciliation", func(ctx context.Context) { reconciler.Run(ctx, s.o.Reconcile) })
	}
	return endpoints.Flush(ctx)
}

// checkAuth returns FORBIDDEN if the gateway would give anonymous HTTP clients the access that its
// own credentials have on NATS. With Insecure it logs a warning instead.
func (o *Options) checkAuth(nc *nats.Conn, log *slog.Logger) error {
	switch {
	case o.Auth, !natsauth.Required(nc) && o.Mesh.Auth.Cert == "":
		return nil
	case o.Insecure:
		log.Warn("insecure gateway: NATS requires credentials, but every HTTP client can use the mesh without any")
		return nil
	default:
		return protocol.Errorf(protocol.CodeForbidden,
			"NATS requires credentials, but this gateway would let every HTTP client use the mesh without any: start it with --auth, or accept the risk with --insecure")
	}
}

// openUsers opens the user records, against which bearer tokens are verified.
func (s *Service) openUsers(ctx context.Context, nc *nats.Conn) (*users.Store, error) {
	js, err := jetstream.New(nc)
	if err != nil {
		return nil, err
	}
	return users.Open(ctx, js, s.log)
}

// addEndpoints subscribes to the NATS requests and events that the gateway handles.
func (s *Service) addEndpoints(m *mesh.Service, webhooks *webhook.Store, monitor *diagnose.Monitor) error {
	invalidate := func(*nats.Msg) { monitor.Invalidate() }
	_, errConfig := m.Raw("config", wire.SubjectConfigChanged, "", invalidate) // named queues may have changed
	_, errWorkers := m.Raw("workers", wire.SubjectWorkerChanged, "", invalidate)
	return errors.Join(
		errConfig, errWorkers,
		mesh.Handle(m, wire.OpStats, s.stats),
		mesh.Handle(m, wire.OpReady, s.ready),
		jslog.ServeStorage(m),
		mesh.Handle(m, wire.OpWebhookSet, webhooks.Set),
		mesh.Handle(m, wire.OpWebhookShow, webhooks.Show),
		mesh.Handle(m, wire.OpWebhookRemove, webhooks.Remove),
		mesh.Handle(m, wire.OpWebhookRotate, webhooks.Rotate),
		mesh.Handle(m, wire.OpWebhooks, webhooks.List),
	)
}

// connectClient returns a new SDK client with the gateway's connection options. Like every service
// connection, it acts as no user, even if the key file names one.
func (s *Service) connectClient(ctx context.Context) (*client.Client, error) {
	o := s.o.Mesh
	opts := o.Options
	if o.InProcess != nil {
		opts = append(slices.Clip(opts), nats.InProcessServer(o.InProcess))
	}
	return client.Connect(ctx, cmp.Or(o.URL, nats.DefaultURL), client.Name(o.Name), client.Logger(s.log), client.DrainTimeout(s.o.Drain),
		client.NATS(slices.Clone(opts)...), client.Auth(o.Auth), client.User(protocol.LocalUser))
}

// listen binds the HTTP address and serves it in a goroutine that Stop waits for.
func (s *Service) listen(ctx context.Context, server *http.Server) error {
	listen := s.o.Bind
	if listen == nil {
		listen = new(net.ListenConfig).Listen
	}
	l, err := listen(ctx, "tcp", s.o.Listen)
	if err != nil {
		return protocol.Errorf(protocol.CodeUnavailable, "failed to listen for HTTP on %s: %v; free the address or choose another with --http", s.o.Listen, err)
	}
	s.address = l.Addr().String()
	scheme, serve := "http://", server.Serve
	if s.o.TLS != nil {
		server.TLSConfig = s.o.TLS.Clone() // net/http modifies it
		scheme, serve = "https://", func(l net.Listener) error { return server.ServeTLS(l, "", "") }
	}
	s.log.Info("serving HTTP", "url", scheme+s.address, "auth", s.o.Auth)
	served := make(chan struct{})
	go func() {
		defer close(served)
		if err := serve(l); !errors.Is(err, http.ErrServerClosed) {
			s.stop.End(fmt.Errorf("serving HTTP on %s: %w", s.address, err))
		}
	}()
	s.stop.Add("HTTP", func(ctx context.Context) error {
		err := server.Shutdown(ctx)
		if err != nil { // ctx ended; abort the remaining requests
			err = errors.Join(err, server.Close())
		}
		<-served
		return err
	})
	return nil
}

// WriteError responds with err in the format of the HTTP API: problem details with an error code.
func WriteError(w http.ResponseWriter, err error) { httpapi.WriteError(w, err) }

// Address returns the bound HTTP address, including the actual port. It is empty before Start.
func (s *Service) Address() string { return s.address }

// AnnounceStop makes /readyz fail and ends each connection after its next response. It then waits for
// Options.ShutdownDelay, or until ctx ends, while the gateway keeps serving. Call it before Stop, which refuses new
// connections and closes idle ones, even if their clients are about to send a request.
func (s *Service) AnnounceStop(ctx context.Context) {
	s.leaving.Store(true)
	mesh.Sleep(ctx, s.o.ShutdownDelay)
}

// Stop finishes active requests and disconnects. It waits at most until ctx ends. Repeated calls
// wait for the first call to finish.
func (s *Service) Stop(ctx context.Context) error {
	return s.stop.Stop(ctx)
}

// Done returns a channel that is closed after Stop, when the HTTP server fails, or when the mesh's format
// level was raised beyond this version's.
func (s *Service) Done() <-chan struct{} { return s.stop.Done() }

// Err returns the error that the service stopped with, if any. It is valid after Done is closed.
func (s *Service) Err() error { return s.stop.Err() }

func (s *Service) stats(context.Context, protocol.Empty) (wire.Stats, error) {
	return wire.Stats{
		Service: serviceName, Instance: s.o.Instance, Version: s.o.Version,
		Counters: map[string]uint64{}, Gauges: map[string]float64{},
	}, nil
}

func (s *Service) ready(context.Context, protocol.Empty) (wire.Ready, error) {
	return wire.Ready{Service: serviceName, Instance: s.o.Instance, Version: s.o.Version, Ready: true}, nil
}
