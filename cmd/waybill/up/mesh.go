// Package up runs a complete Waybill deployment (a mesh), including NATS, in one process.
package up

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"math"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/daemon"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/natsserver"
	"github.com/waybill-mq/waybill/internal/security/bind"
	"github.com/waybill-mq/waybill/internal/security/certs"
	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/backup"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/dlq"
	"github.com/waybill-mq/waybill/services/gateway"
	"github.com/waybill-mq/waybill/services/registry"
	"github.com/waybill-mq/waybill/services/retry"
	"github.com/waybill-mq/waybill/services/router"
)

// Mesh is a running mesh.
type Mesh struct {
	o         Options
	nats      *natsserver.Server
	gateway   *gateway.Service
	routing   *router.Service
	registrar *registry.Service
	tls       *certs.Reloader // nil without TLS
	// inMemory reports whether messages are stored only in memory.
	inMemory     bool
	registryOnly bool // only NATS and the registry run
	stop         mesh.Lifecycle
	services     mesh.Lifecycle // stopped by stop, before NATS
	// hasRemote reports whether the configuration has a broker other than builtin.
	hasRemote bool

	probes startupProbes // listens only on a cluster node
	// isServing is set once the services have been ready, and while NATS waits for a restore.
	isServing atomic.Bool

	watching sync.WaitGroup
	stopping chan struct{}
	stopOnce sync.Once
	stopErr  error
	failed   context.Context // canceled with the first failure
	fail     context.CancelCauseFunc
}

// Start starts NATS and every service, and returns when all are ready. On failure it stops the
// components that it has started. Errors carry a protocol code, except those that report a corrupt
// store.
func Start(ctx context.Context, o Options) (*Mesh, error) {
	m := newMesh(o)
	if err := m.start(ctx); err != nil {
		return nil, errors.Join(err, m.Stop(context.WithoutCancel(ctx)))
	}
	m.nats.SetOnline()
	m.isServing.Store(true)
	return m, nil
}

// StartConfiguration starts only NATS and the registry, so that the configuration of a stopped mesh
// can be read and changed. It opens no listener and so needs no credentials: connect with
// Mesh.InProcess. It returns NOT_FOUND if Options.Data contains no mesh.
func StartConfiguration(ctx context.Context, o Options) (*Mesh, error) {
	m := newMesh(o)
	m.registryOnly = true
	// Without cluster settings, the server refuses a cluster node's data and never contacts a peer.
	m.o.ClusterListen, m.o.Peers, m.o.ClusterAdvertise, m.o.Advertise = "", nil, "", ""
	err := m.checkStoreExists()
	if err == nil {
		err = m.startNATS(ctx)
	}
	if err == nil {
		err = m.startService(ctx, "registry", m.registry)
	}
	if err != nil {
		return nil, errors.Join(err, m.Stop(context.WithoutCancel(ctx)))
	}
	return m, nil
}

func newMesh(o Options) *Mesh {
	m := &Mesh{o: o.withDefaults(), stopping: make(chan struct{})}
	m.failed, m.fail = context.WithCancelCause(context.Background())
	return m
}

func (m *Mesh) start(ctx context.Context) error {
	if err := m.o.check(); err != nil {
		return err
	}
	if m.o.IsClustered() {
		if err := m.o.Seed.Merge(m.o.Change).CheckClusterStorage(); err != nil {
			return err
		}
	}
	// The gateway starts last, so its own check would fail only after the store has been recovered.
	host, _, err := SplitAddress("http", m.o.HTTP)
	if err != nil {
		return err
	}
	if err := bind.Check("HTTP", host, m.RequiresLogin() && m.o.CertFile != "", m.o.Insecure, nil); err != nil {
		return err
	}
	stopProbes, err := daemon.ServeProbes(ctx, m.o.Health, m.o.Logger, m.unreadyReason)
	if err != nil {
		return err
	}
	m.stop.Add("probes", func(context.Context) error { stopProbes(); return nil })
	defer m.probes.close()
	if err := m.startNATS(ctx); err != nil {
		return err
	}
	if err := m.startService(ctx, "registry", m.registry); err != nil {
		return err
	}
	if err := m.await(ctx, func() error { return m.configure(ctx) }); err != nil {
		return err
	}
	for _, next := range []struct {
		name string
		make func() (daemon.Service, error)
	}{
		{"retry", m.retry}, {"dlq", m.dlq}, {"router", m.router},
	} {
		if err := m.startService(ctx, next.name, next.make); err != nil {
			return err
		}
	}
	if !m.nats.IsClustered() { // no other router could confirm the registry's last requests, so it stops before this one
		m.services.Add("registry requests", m.registrar.Stop)
		m.services.Add("calls", m.holdCalls) // after the gateway has stopped, because its calls need their replies
	}
	if err := m.startService(ctx, "gateway", m.http); err != nil {
		return err
	}
	m.services.Add("deliveries", m.routing.Drain) // before the gateway stops, so that it still accepts publishes
	return m.awaitReady(ctx)
}

func (m *Mesh) startService(ctx context.Context, name string, build func() (daemon.Service, error)) error {
	s, err := build()
	if err != nil {
		return err
	}
	m.probes.setReason("the " + name + " service is starting; the log shows what it is waiting for")
	if err := s.Start(ctx); err != nil {
		return fmt.Errorf("starting %s: %w", name, err)
	}
	m.services.Add(name, s.Stop)
	m.watching.Go(func() { m.watch(name, s) })
	return nil
}

// await calls step once on a single node. A cluster node repeats it while it fails with UNAVAILABLE
// or TIMEOUT, because a request may have gone to a node that has failed.
func (m *Mesh) await(ctx context.Context, step func() error) error {
	if !m.nats.IsClustered() {
		return step()
	}
	return natsserver.Await(ctx, m.o.Logger, m.probes.setReason, step)
}

// configure reads the stored settings that the remaining services need at startup.
func (m *Mesh) configure(ctx context.Context) error {
	return m.withConn(ctx, func(nc *nats.Conn) error {
		stored, err := mesh.Call(ctx, nc, wire.OpConfig, wire.ConfigRequest{})
		m.inMemory = config.BuiltinOf(stored.Config.Adapter).InMemory()
		m.hasRemote = stored.Config.Adapter.Name != protocol.BrokerBuiltin || len(stored.Config.Brokers) > 0
		return err
	})
}

// verifyPlacement checks that the router will be able to connect to the brokers of p.
func (m *Mesh) verifyPlacement(ctx context.Context, p wire.Placement) error {
	return router.VerifyPlacement(ctx, p, m.o.BrokerSecrets)
}

// withConn calls f with an in-process NATS connection and closes it afterwards.
func (m *Mesh) withConn(ctx context.Context, f func(nc *nats.Conn) error) error {
	o := m.InProcess()
	o.Name = "waybill-up"
	nc, err := mesh.Connect(ctx, o)
	if err != nil {
		return err
	}
	defer nc.Close()
	return f(nc)
}

const (
	serviceCount      = 5 // number of services that report readiness
	readyPollInterval = 20 * time.Millisecond
	readyLogInterval  = 10 * time.Second
)

// awaitReady polls until every service of this process is ready. The services depend on each other, so a service
// may not be ready when its Start returns.
func (m *Mesh) awaitReady(ctx context.Context) error {
	return m.withConn(ctx, func(nc *nats.Conn) error {
		for nextLog := time.Now().Add(readyLogInterval); ; {
			// notReadyReason reports the missing services.
			replies, _, err := mesh.Gather(ctx, nc, wire.OpReady.Subject, protocol.Empty{}, mesh.AtLeast[wire.Ready](math.MaxInt, readyPollInterval))
			if err != nil {
				return err
			}
			reason := notReadyReason(slices.DeleteFunc(replies, func(r wire.Ready) bool { return r.Instance != m.nats.Name() }))
			if reason == "" {
				return nil
			}
			if time.Now().After(nextLog) {
				m.o.Logger.Warn("waiting for the services to become ready", "reason", reason)
				nextLog = time.Now().Add(readyLogInterval)
			}
			if ctx.Err() != nil || !mesh.Sleep(ctx, readyPollInterval) {
				return protocol.Errorf(protocol.CodeTimeout, "timed out waiting for the mesh to become ready: %s", reason)
			}
		}
	})
}

// notReadyReason describes why the mesh is not ready. It returns "" if all services are ready.
func notReadyReason(replies []wire.Ready) string {
	ready := 0
	reason := "not all services have responded"
	for _, a := range replies {
		if a.Ready {
			ready++
		} else {
			reason = a.Service + ": " + strings.Join(a.NotReady, ", ")
		}
	}
	if ready >= serviceCount {
		return ""
	}
	return reason
}

func (m *Mesh) startNATS(ctx context.Context) error {
	o, err := m.o.natsOptions()
	if err != nil {
		return err
	}
	m.tls, o.InProcessOnly = o.TLS, m.registryOnly
	if o.StoreDir, err = m.storeDir(); err != nil {
		return err
	}
	if o.Cluster != nil {
		if err := m.probes.listen(ctx, &m.o, m.tls); err != nil {
			return err
		}
		o.OnWait = m.probes.setReason
	}
	o.RunsServices = true
	m.nats, err = natsserver.Start(ctx, o)
	if err != nil {
		return err
	}
	m.stop.Add("NATS", m.nats.Stop)
	m.stop.Add("services", m.drain)
	m.watching.Go(m.watchStore)
	m.probes.setReason("the stores are being opened; a new mesh needs a running node for each replica")
	if err := m.openLayout(ctx); err != nil {
		return err
	}
	return m.nats.RecordLevel(ctx)
}

// openLayout creates the mesh's record and shared stores, or compares the options with them. In a
// cluster, it waits for a majority of the nodes, or for all nodes if the cluster is new. With
// Options.AwaitRestore, it also waits for a restore.
func (m *Mesh) openLayout(ctx context.Context) error {
	return m.withConn(ctx, func(nc *nats.Conn) error {
		js, err := jetstream.New(nc)
		if err != nil {
			return err
		}
		awaitsRestore := m.o.AwaitRestore != nil
		r, err := layout.Open(ctx, js, layout.Options{Replicas: m.o.Replicas, AcceptLoss: m.o.AcceptLoss, DuringRestore: awaitsRestore, Logger: m.o.Logger})
		if err != nil || !awaitsRestore || r.IsPopulated() {
			return err
		}
		m.isServing.Store(true) // the restore may connect through a load balancer
		defer m.isServing.Store(false)
		m.o.AwaitRestore(m.NATS())
		return backup.Await(ctx, js)
	})
}

// InProcess returns the options for a connection with full access that needs no socket.
func (m *Mesh) InProcess() mesh.ConnectOptions {
	return mesh.ConnectOptions{InProcess: m.nats.InProcess(), Options: m.nats.OwnOptions()}
}

// tcpConn returns options that suit bulk traffic better than those of InProcess, which have lower latency.
// The options from dualConn allow both kinds of connection.
func (m *Mesh) tcpConn() mesh.ConnectOptions {
	return mesh.ConnectOptions{URL: m.nats.OwnURL(), Options: m.nats.OwnOptions()}
}

func (m *Mesh) dualConn() mesh.ConnectOptions {
	return mesh.ConnectOptions{URL: m.nats.OwnURL(), InProcess: m.nats.InProcess(), Options: m.nats.OwnOptions()}
}

// localServer returns the NATS server of a single node, or nil on a cluster node.
func (m *Mesh) localServer() lease.LocalServer {
	if m.nats.IsClustered() {
		return nil
	}
	return m.nats
}

// Service instances use the NATS server's name, which is stable across restarts, so that a
// restarted mesh reclaims its leases immediately.

func (m *Mesh) registry() (daemon.Service, error) {
	s, err := registry.New(registry.Options{
		Mesh: m.InProcess(), Instance: m.nats.Name(), Version: m.o.Version, Logger: m.o.Logger,
		Config: registry.ConfigOptions{Seed: m.o.Seed, Change: m.o.Change, By: "waybill up", Verify: m.verifyPlacement}, Offline: m.registryOnly,
		AuditRetention: m.o.AuditRetention,
	})
	m.registrar = s
	return s, err
}

// shardOptions returns the options of the retry and dlq services.
func (m *Mesh) shardOptions() shardhost.Options {
	return shardhost.Options{
		Mesh: m.tcpConn(), Instance: m.nats.Name(), Version: m.o.Version, Logger: m.o.Logger, AcceptLoss: m.o.AcceptLoss,
		Local: m.localServer(), Slack: m.slack(), InMemory: m.inMemory,
	}
}

func (m *Mesh) retry() (daemon.Service, error) { return retry.New(m.shardOptions()) }

func (m *Mesh) dlq() (daemon.Service, error) { return dlq.New(m.shardOptions()) }

func (m *Mesh) router() (daemon.Service, error) {
	shards := layout.NodeShards
	if m.nats.IsClustered() {
		shards = layout.ClusterShards
	}
	s, err := router.New(router.Options{
		BrokerSecrets: m.o.BrokerSecrets,
		Mesh:          m.dualConn(), Instance: m.nats.Name(), Version: m.o.Version, Logger: m.o.Logger, AcceptLoss: m.o.AcceptLoss,
		Shards: m.o.Shards, DefaultShards: shards, Limits: m.o.Limits, MaxPayload: m.o.MaxPayload, StallThreshold: m.o.StallThreshold,
		Space: m.nats.Space, Local: m.localServer(), Slack: m.slack(), InMemory: m.inMemory,
		// Leave a quarter of the shutdown timeout for the router's final writes and for stopping
		// the other services.
		DrainTimeout: m.o.Drain * 3 / 4,
	})
	m.routing = s
	return s, err
}

func (m *Mesh) http() (daemon.Service, error) {
	o := gateway.Options{
		Mesh: m.InProcess(), Instance: m.nats.Name(), Version: m.o.Version, Logger: m.o.Logger, Drain: m.o.Drain / 4,
		Listen: m.o.HTTP, Auth: m.RequiresLogin(), Insecure: m.o.Insecure, AllowedHosts: m.o.AllowedHosts, TraceURL: m.o.TraceURL,
		WebhookSecrets: m.o.WebhookSecrets, WebhookAllow: m.o.WebhookAllow, WebhookDeny: m.o.WebhookDeny,
		ShutdownDelay: m.o.ShutdownDelay, MetricsRoutes: m.o.MetricsRoutes,
		Bind: func(ctx context.Context, network, address string) (net.Listener, error) {
			m.probes.close() // the startup probes have served this address until now
			return new(net.ListenConfig).Listen(ctx, network, address)
		},
	}
	if m.tls != nil {
		o.TLS = m.tls.ServerConfig()
	}
	if m.nats.IsClustered() {
		o.NodeUnreadyReason, o.IsIsolated = m.unreadyReason, m.nats.IsIsolated
	} else {
		o.Drain /= 2 // the router may already have waited for the same webhook calls
	}
	s, err := gateway.New(o)
	m.gateway = s
	return s, err
}

// watch marks the mesh as failed if s stops before Stop is called.
func (m *Mesh) watch(name string, s daemon.Service) {
	select {
	case <-m.stopping:
	case <-s.Done():
		m.fail(fmt.Errorf("service %s stopped: %w", name, errors.Join(s.Err(), errUnexpectedStop)))
	}
}

var errUnexpectedStop = errors.New("it exited although no shutdown was requested")

// Failed returns a channel that is closed when a service stops unexpectedly. Err then returns the
// cause.
func (m *Mesh) Failed() <-chan struct{} { return m.failed.Done() }

// Err returns the error that failed the mesh, or nil if Failed is not closed yet.
func (m *Mesh) Err() error { return context.Cause(m.failed) }

// closeTimeout is the time that NATS has for closing its store, in addition to Options.Drain.
const closeTimeout = 30 * time.Second

// drain stops the services and hands a cluster node's work over, within Options.Drain.
func (m *Mesh) drain(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, m.o.Drain)
	defer cancel()
	return m.nats.Leave(ctx, m.services.Stop)
}

// Stop shuts the mesh down gracefully, after Options.ShutdownDelay. In-flight deliveries may finish (see router.Service.Drain),
// and all other messages remain stored. A cluster node passes its shards, leaders and clients to other
// nodes. That takes at most Options.Drain, and closing the store at most another 30 s. Stop returns
// early if ctx ends. Later calls wait for the first and return its result.
func (m *Mesh) Stop(ctx context.Context) error {
	m.stopOnce.Do(func() {
		close(m.stopping)
		if m.isServing.Load() && m.Err() == nil {
			m.nats.SetStopping()
			m.gateway.AnnounceStop(ctx)
		}
		ctx, cancel := context.WithTimeout(ctx, m.o.Drain+closeTimeout)
		defer cancel()
		m.watching.Wait()
		m.stopErr = m.stop.Stop(ctx)
	})
	return m.stopErr
}

// NATS returns the URL that clients connect to, with the actual port.
func (m *Mesh) NATS() string { return m.nats.URL() }

// HTTP returns the gateway's URL, with the actual port and a host that clients can use.
func (m *Mesh) HTTP() string {
	scheme := "http://"
	var cert *x509.Certificate
	if m.tls != nil {
		scheme, cert = "https://", m.tls.Leaf()
	}
	if i := strings.LastIndexByte(m.o.HTTPAdvertise, ':'); i >= 0 {
		host, _, _ := strings.Cut(m.o.HTTPAdvertise[:i], ",")
		return scheme + net.JoinHostPort(strings.Trim(host, "[]"), m.o.HTTPAdvertise[i+1:])
	}
	host, port, _ := net.SplitHostPort(m.gateway.Address()) // the address of a listener is valid
	return scheme + net.JoinHostPort(bind.URLHost(m.o.publicHost(host), cert), port)
}

// RequiresLogin reports whether clients of NATS and the gateway must authenticate.
func (m *Mesh) RequiresLogin() bool { return m.o.UsersFile != "" }

// Data returns the data directory.
func (m *Mesh) Data() string { return m.o.Data }

// Durability returns a human-readable description of the guarantee for acknowledged publishes.
func (m *Mesh) Durability() string {
	text := m.o.Durability()
	if m.inMemory {
		text = "publishes are stored only in memory: unhandled messages are lost when this process exits"
	}
	if m.hasRemote {
		return "durability depends on the queue's broker and is reported in each receipt; on builtin, " + text
	}
	return text
}

// Listen returns the NATS listen address in the format of Options.Listen, with the actual port.
func (m *Mesh) Listen() string {
	host, _, _ := SplitAddress("listen", m.o.Listen) // validated by Start
	return net.JoinHostPort(host, strconv.Itoa(m.nats.Port()))
}
