// Package conformance provides the in-process mesh that the broker conformance suite
// (package brokertest) runs against. This package's tests cover the builtin broker.
// Each external broker runs the suite from its own package, such as test/brokers/rabbitmq.
package conformance

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/cmd/waybill/setup"
	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/nats/mesh/meshtest"
	"github.com/waybill-mq/waybill/internal/nats/natsserver"
	"github.com/waybill-mq/waybill/internal/security/certs"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/testkit/porttest"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/dlq"
	"github.com/waybill-mq/waybill/services/registry"
	"github.com/waybill-mq/waybill/services/retry"
	"github.com/waybill-mq/waybill/services/router"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/test/brokers/brokertest"
	"github.com/waybill-mq/waybill/test/harness"
	"github.com/waybill-mq/waybill/test/harness/secured"
)

// Options configures a Mesh.
type Options struct {
	// Config is the initial mesh configuration. The default selects the builtin broker.
	Config config.Document
	// Instances is the number of instances of each service. The default is 1.
	Instances int
	// Secured enables TLS and authentication. The services log in with the service user's key.
	Secured bool
}

// Adapter returns a configuration that places every queue on the named broker.
func Adapter(name string, settings map[string]any) config.Document {
	return config.Document{"adapter": map[string]any{"name": name, "config": settings}}
}

// startOrder lists the services of a Mesh. They stop in reverse order.
var startOrder = []string{"registry", "retry", "dlq", "router"}

type service interface {
	Start(ctx context.Context) error
	Stop(ctx context.Context) error
}

// Mesh runs a NATS server and the services in the test process.
type Mesh struct {
	opts Options
	data string
	port int
	log  *slog.Logger
	site *secured.Site // nil unless opts.Secured is set

	server    *natsserver.Server
	instances map[string][]service // by service name

	mu    sync.Mutex
	conns []*nats.Conn // every NATS connection that a service has opened
}

// Start starts a mesh and waits until it is ready. The mesh stops when the test ends.
func Start(t *testing.T, opts Options) *Mesh {
	t.Helper()
	opts.Instances = max(opts.Instances, 1)
	m := &Mesh{
		opts: opts, data: t.TempDir(), port: porttest.Port(t), instances: make(map[string][]service),
		log: slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn})),
	}
	if opts.Secured {
		m.site = secured.NewSite(t, m.URL)
	}
	m.start(t)
	t.Cleanup(func() { m.stop(t) })
	return m
}

// URL returns the address of the NATS server. It does not change across restarts.
func (m *Mesh) URL() string { return m.server.URL() }

// Target describes the mesh to the conformance suite. Its Disconnect function restarts NATS. For an
// external broker, the caller replaces Disconnect and sets Put, which writes a message directly to
// the broker.
func (m *Mesh) Target(brokerName string, capabilities driver.Capabilities) brokertest.Target {
	target := brokertest.Target{
		URL: m.URL(), Broker: brokerName, Capabilities: capabilities,
		Restart: m.restart, SuspendRetry: m.suspendRetry, Disconnect: m.restartNATS,
	}
	if m.site != nil {
		target.AddUser = func(t *testing.T, name string, role wire.Role, restrictions wire.Restrictions) natsauth.Options {
			t.Helper()
			return m.site.AddUser(t, name, role, restrictions).Auth
		}
	}
	return target
}

// RunMeshDelay runs the suite on a broker configured with `delay: mesh`, which makes Waybill hold
// delayed messages instead of the broker. An ordinary run covers the cases that involve delayed
// messages; a soak run covers all cases.
func RunMeshDelay(t *testing.T, target brokertest.Target) {
	t.Helper()
	if harness.Soak(t) > 0 {
		brokertest.Run(t, target)
		return
	}
	brokertest.RunDelayCases(t, target)
}

func (m *Mesh) start(t *testing.T) {
	t.Helper()
	m.startNATS(t)
	for _, name := range startOrder {
		m.startService(t, name)
	}
	m.awaitBalanced(t)
	m.awaitReady(t)
}

func (m *Mesh) stop(t *testing.T) {
	t.Helper()
	m.stopServices(t)
	m.stopNATS(t)
}

func (m *Mesh) restart(t *testing.T) {
	t.Helper()
	m.stop(t)
	m.start(t)
}

func (m *Mesh) startService(t *testing.T, name string) {
	t.Helper()
	for i := range m.opts.Instances {
		s, err := m.newInstance(name, fmt.Sprintf("%s-%c", name, 'a'+i))
		if err == nil {
			err = s.Start(meshtest.Context(t))
		}
		if err != nil {
			t.Fatalf("start %s: %v", name, err)
		}
		m.instances[name] = append(m.instances[name], s)
	}
}

func (m *Mesh) newInstance(name, instance string) (service, error) {
	connect := mesh.ConnectOptions{URL: m.URL(), Options: []nats.Option{nats.ConnectHandler(m.addConn)}}
	if m.site != nil {
		connect.Auth = m.site.Service.Auth
	}
	switch name {
	case "registry":
		return registry.New(registry.Options{
			Mesh: connect, Instance: instance, Logger: m.log, Config: registry.ConfigOptions{Seed: m.opts.Config},
		})
	case "retry":
		return retry.New(retry.Options{Mesh: connect, Instance: instance, Logger: m.log})
	case "dlq":
		return dlq.New(dlq.Options{Mesh: connect, Instance: instance, Logger: m.log})
	default:
		return router.New(router.Options{Mesh: connect, Instance: instance, Logger: m.log, Shards: harness.RouterShards, DrainTimeout: time.Second})
	}
}

func (m *Mesh) addConn(nc *nats.Conn) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.conns = append(m.conns, nc)
}

// isReconnected reports whether every open connection of the services is connected.
func (m *Mesh) isReconnected() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return !slices.ContainsFunc(m.conns, func(nc *nats.Conn) bool { return !nc.IsConnected() && !nc.IsClosed() })
}

// stopService stops all instances of a service. It first waits for the services to reconnect after
// an earlier NATS restart, because Stop returns an error if it cannot release its leases.
func (m *Mesh) stopService(t *testing.T, name string) {
	t.Helper()
	meshtest.Eventually(t, "the services to reconnect to NATS", m.isReconnected)
	for _, s := range m.instances[name] {
		if err := s.Stop(meshtest.Context(t)); err != nil {
			t.Errorf("stop %s: %v", name, err)
		}
	}
	delete(m.instances, name)
}

// stopServices stops every service and leaves NATS running.
func (m *Mesh) stopServices(t *testing.T) {
	t.Helper()
	for _, name := range slices.Backward(startOrder) {
		m.stopService(t, name)
	}
}

// suspendRetry stops the retry service until resume is called.
func (m *Mesh) suspendRetry(t *testing.T) (resume func()) {
	t.Helper()
	m.stopService(t, "retry")
	return func() { m.startService(t, "retry") }
}

func (m *Mesh) startNATS(t *testing.T) {
	t.Helper()
	server, err := natsserver.Start(meshtest.Context(t), m.natsOptions(t))
	if err != nil {
		t.Fatalf("start NATS: %v", err)
	}
	m.server = server
}

func (m *Mesh) natsOptions(t *testing.T) natsserver.Options {
	t.Helper()
	o := natsserver.Options{DataDir: m.data, Port: m.port, Logger: m.log}
	if m.site == nil {
		return o
	}
	var errTLS, errUsers error
	o.TLS, errTLS = certs.Load(filepath.Join(m.site.Dir, setup.CertFile), filepath.Join(m.site.Dir, setup.CertKeyFile), m.log)
	o.Users, errUsers = users.ReadFile(filepath.Join(m.site.Dir, setup.UsersFile))
	if err := errors.Join(errTLS, errUsers); err != nil {
		t.Fatal(err)
	}
	return o
}

// connectAdmin returns a connection that may read the state of the services.
func (m *Mesh) connectAdmin(t *testing.T) *nats.Conn {
	t.Helper()
	if m.site != nil {
		return m.site.Connect(t, m.site.Admin)
	}
	return meshtest.Connect(t, m.server)
}

func (m *Mesh) stopNATS(t *testing.T) {
	t.Helper()
	if err := m.server.Stop(meshtest.Context(t)); err != nil {
		t.Errorf("stop NATS: %v", err)
	}
}

// restartNATS restarts NATS while the services keep running.
func (m *Mesh) restartNATS(t *testing.T) {
	t.Helper()
	m.stopNATS(t)
	m.startNATS(t)
}

// awaitReady waits until every instance reports ready. The services depend on each
// other, so an instance is not yet ready when its Start method returns.
func (m *Mesh) awaitReady(t *testing.T) {
	t.Helper()
	ctx := meshtest.Context(t)
	nc := m.connectAdmin(t)
	defer nc.Close()
	for ready := 0; ready < len(startOrder)*m.opts.Instances; {
		replies, err := meshtest.Gather[wire.Ready](ctx, nc, wire.OpReady.Subject, protocol.Empty{}, 20*time.Millisecond)
		if err != nil || ctx.Err() != nil {
			t.Fatalf("the mesh did not become ready: %v, %+v", err, replies)
		}
		ready = 0
		for _, reply := range replies {
			if reply.Ready {
				ready++
			}
		}
	}
}

// awaitBalanced waits until every instance has opened its share of the shards. Readiness does not
// imply this, because a new instance reports ready while the other instances still own all shards.
func (m *Mesh) awaitBalanced(t *testing.T) {
	t.Helper()
	ctx := meshtest.Context(t)
	nc := m.connectAdmin(t)
	defer nc.Close()
	allReplied := func(pages []wire.QueuesPage) bool { return len(pages) == m.opts.Instances }
	for _, subject := range []string{wire.OpQueues.Subject, wire.OpDelayedQueues.Subject, wire.OpDLQQueues.Subject} {
		meshtest.Eventually(t, "balanced shards on "+subject, func() bool {
			pages, err := meshtest.GatherUntil(ctx, nc, subject, wire.QueuesRequest{}, time.Second, allReplied)
			open := 0
			for _, page := range pages {
				if len(page.Shards) < page.Total/m.opts.Instances {
					return false
				}
				open += len(page.Shards)
			}
			return err == nil && allReplied(pages) && open == pages[0].Total
		})
	}
}
