// Package registry implements the registry service. It tracks workers with their subscriptions and
// functions, and stores the configuration and the closed executions.
//
// Worker records are stored in a KV bucket, so they survive restarts and are shared by all
// registries. Each registry tracks liveness separately, in memory, from the workers' keepalives.
package registry

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

const serviceName = "registry"

// Options configures a Service.
type Options struct {
	Mesh mesh.ConnectOptions
	// Instance is the unique name of this instance and must be a single subject token. The default
	// is a random name.
	Instance string
	Version  string
	Logger   *slog.Logger // nil disables logging
	// Replicas is the replication factor of the bucket. It takes effect only when the bucket is
	// created. The default is 1.
	Replicas int
	// KeepaliveTimeout is the time without keepalives after which a worker is removed. Workers send
	// keepalives at a third of this interval. The default is protocol.KeepaliveTimeout.
	KeepaliveTimeout time.Duration
	// Tombstone is how long a closed, empty execution keeps refusing publishes. The default is
	// protocol.TombstoneTime.
	Tombstone time.Duration
	// Config holds the configuration that Start applies.
	Config ConfigOptions
	// Offline indicates that no other service is running. Configuration edits are stored without
	// confirmation and take effect when the services start. Edits that need another service return
	// UNAVAILABLE.
	Offline bool
}

// ConfigOptions controls how Start initializes the mesh's configuration.
type ConfigOptions struct {
	// Seed is the initial configuration. It applies only if the mesh is not configured yet.
	Seed config.Document
	// Change is merged into the stored configuration at every Start.
	Change config.Document
	// By is the author recorded in the configuration history. The default is "registry".
	By string
	// Verify, if set, is called before Start stores a configuration that changes the brokers
	// or routes. If it returns an error, Start fails and stores nothing.
	Verify func(ctx context.Context, p protocol.Placement) error
}

func (o Options) keepalive() time.Duration { return o.KeepaliveTimeout / 3 }

// Service is one instance of the registry.
type Service struct {
	o   Options
	log *slog.Logger

	nc            *nats.Conn
	mesh          *mesh.Service
	store         *store
	cache         *workerCache
	presence      *presence
	closed        closedExecutions
	configuration configCache
	confirmed     confirmedRevisions
	events        chan event // pending change feed events
	// watching is true while the worker cache is in sync with the bucket.
	watching atomic.Bool

	stop mesh.Lifecycle
	ctx  context.Context // context of the background goroutines
	wg   sync.WaitGroup  // tracks the background goroutines
	done chan struct{}
	once sync.Once
	err  error
}

// New returns a service that is ready to start. It returns INVALID_NAME if Instance is not a valid
// subject token, and an error if the configuration is invalid.
func New(o Options) (*Service, error) {
	o.Instance = cmp.Or(o.Instance, nuid.Next())
	o.Replicas = cmp.Or(o.Replicas, 1)
	o.KeepaliveTimeout = cmp.Or(o.KeepaliveTimeout, protocol.KeepaliveTimeout)
	o.Tombstone = cmp.Or(o.Tombstone, protocol.TombstoneTime)
	o.Mesh.Name = cmp.Or(o.Mesh.Name, "waybill-"+serviceName)
	o.Config.By = cmp.Or(o.Config.By, serviceName)
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if err := scope.CheckToken(o.Instance); err != nil {
		return nil, err
	}
	log := o.Logger.With("service", serviceName)
	o.Mesh.Logger = cmp.Or(o.Mesh.Logger, log)
	s := &Service{o: o, log: log, done: make(chan struct{}), events: make(chan event, maxPendingEvents)}
	s.cache = newWorkerCache()
	s.closed = closedExecutions{docs: map[string]*executionDoc{}, shardCounts: map[string]int{}, locks: map[string]chan struct{}{}}
	s.presence = newPresence(o.KeepaliveTimeout)
	s.confirmed.revisions = map[string]uint64{}
	s.configuration.update(newConfigState(&configDoc{}))
	checked := config.Check(o.Config.Seed.Merge(o.Config.Change))
	if err := checked.Err(); err != nil {
		return nil, err
	}
	return s, nil
}

// Start connects to NATS, reads all records and begins serving requests. If NATS is not reachable
// before ctx ends, it releases all resources and returns UNAVAILABLE. Start must be called only
// once.
func (s *Service) Start(ctx context.Context) error {
	if err := s.start(ctx); err != nil {
		return errors.Join(err, s.Stop(context.WithoutCancel(ctx)))
	}
	return nil
}

func (s *Service) start(ctx context.Context) (err error) {
	if s.nc, err = mesh.Connect(ctx, s.o.Mesh); err != nil {
		return err
	}
	s.stop.Add("connection", func(context.Context) error { s.nc.Close(); return nil })
	if s.store, err = openStore(ctx, s.nc, s.o.Replicas); err != nil {
		return err
	}
	if err := s.initConfig(ctx); err != nil {
		return err
	}
	if err := s.startBackground(ctx); err != nil {
		return err
	}
	s.mesh, err = mesh.NewService(s.nc, mesh.ServiceOptions{
		Name: serviceName, Instance: s.o.Instance, Version: s.o.Version, Logger: s.log,
	})
	if err != nil {
		return err
	}
	s.stop.Add("endpoints", s.mesh.Stop)
	if err := s.serve(); err != nil {
		return err
	}
	return s.mesh.Flush(ctx)
}

// startBackground starts the watches and periodic tasks. It returns once all worker records have
// been read.
func (s *Service) startBackground(ctx context.Context) error {
	var cancel context.CancelFunc
	s.ctx, cancel = context.WithCancel(context.Background())
	s.stop.Add("watch", func(context.Context) error {
		cancel()
		s.wg.Wait()
		return nil
	})
	s.presence.restart(time.Now())
	read := make(chan struct{})
	s.wg.Go(func() { s.watch(s.ctx, sync.OnceFunc(func() { close(read) })) })
	s.wg.Go(func() { s.expire(s.ctx) })
	s.wg.Go(func() { s.watchExecutions(s.ctx) })
	s.wg.Go(func() { s.watchConfig(s.ctx) })
	s.wg.Go(func() { s.finalizeLoop(s.ctx) })
	s.wg.Go(func() { s.publishEvents(s.ctx) })
	s.wg.Go(func() { s.retireReplaced(s.ctx) })
	select {
	case <-read:
		return nil
	case <-ctx.Done():
		return protocol.Errorf(protocol.CodeUnavailable, "timed out reading the worker records: check that JetStream is available")
	}
}

func (s *Service) serve() error {
	_, err := s.mesh.Raw("keepalive", protocol.SubjectKeepalive+"*", "", s.keepalive)
	_, changedErr := s.mesh.Raw("workers-changed", protocol.SubjectWorkerChanged, "", s.handleWorkerChanged)
	return errors.Join(err, changedErr, s.serveBuiltinFunctions(),
		mesh.Endpoint(s.mesh, "register", protocol.SubjectRegister, s.register),
		mesh.Endpoint(s.mesh, "deregister", protocol.SubjectDeregister, s.deregister),
		mesh.Endpoint(s.mesh, "workers", protocol.SubjectWorkers, s.workers),
		mesh.Endpoint(s.mesh, "subscriptions", protocol.SubjectSubscription, s.subscriptions),
		mesh.Endpoint(s.mesh, "functions", protocol.SubjectFunctions, s.functions),
		mesh.Endpoint(s.mesh, "policy", protocol.SubjectPolicy, s.policy),
		mesh.Endpoint(s.mesh, "observers", protocol.SubjectObservers, s.observers),
		mesh.Endpoint(s.mesh, "observer-remove", protocol.SubjectObserverRemove, s.removeObserver),
		mesh.Endpoint(s.mesh, "config", protocol.SubjectConfig, s.readConfig),
		mesh.Endpoint(s.mesh, "config-change", protocol.SubjectConfigEdit, s.changeConfig),
		mesh.Endpoint(s.mesh, "config-history", protocol.SubjectConfigHistory, s.configHistory),
		mesh.Endpoint(s.mesh, "define", protocol.SubjectDefine, s.define),
		mesh.Endpoint(s.mesh, "definitions", protocol.SubjectDefinitions, s.listDefinitions),
		mesh.Endpoint(s.mesh, "queue-remove", protocol.SubjectQueueRemove, s.removeQueue),
		mesh.Endpoint(s.mesh, "executions", protocol.SubjectExecutions, s.executionsPage),
		mesh.Endpoint(s.mesh, "execution-close", protocol.SubjectExecutionClose, s.closeExecution),
		mesh.Endpoint(s.mesh, "execution-reopen", protocol.SubjectExecutionReopen, s.reopenExecution),
		mesh.BroadcastEndpoint(s.mesh, "stats", protocol.SubjectStats, s.stats),
		mesh.BroadcastEndpoint(s.mesh, "ready", protocol.SubjectReady, s.ready),
	)
}

// Stop finishes pending requests and disconnects. It waits at most until ctx ends. Later calls wait
// for the first.
func (s *Service) Stop(ctx context.Context) error {
	s.once.Do(func() {
		s.err = s.stop.Stop(ctx)
		close(s.done)
	})
	return s.err
}

// Done returns a channel that is closed when the service has stopped.
func (s *Service) Done() <-chan struct{} { return s.done }

// Err returns the error that the service stopped with, if any. It is valid after Done is closed.
func (s *Service) Err() error { return s.err }

func (s *Service) stats(context.Context, protocol.Empty) (protocol.Stats, error) {
	workers, subscriptions, functions := s.cache.size()
	return protocol.Stats{
		Service: serviceName, Instance: s.o.Instance, Version: s.o.Version,
		Counters: map[string]uint64{},
		Gauges: map[string]float64{
			"workers": float64(workers), "subscriptions": float64(subscriptions), "functions": float64(functions),
		},
	}, nil
}

// ready reports readiness. All records were read before the endpoint was registered, so only the
// state of the watch matters.
func (s *Service) ready(context.Context, protocol.Empty) (protocol.Ready, error) {
	r := protocol.Ready{Service: serviceName, Instance: s.o.Instance, Ready: s.watching.Load()}
	if !r.Ready {
		r.NotReady = []string{"cannot watch the worker records: check that JetStream is available"}
	}
	return r, nil
}
