// Package registry implements the registry service. It tracks workers with their subscriptions and
// functions, and stores the configuration, the users and the closed executions. It also runs the cron
// schedules.
//
// This package only wires, starts and stops the components in its internal directory.
package registry

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/internal/auditlog"
	"github.com/waybill-mq/waybill/internal/backup"
	"github.com/waybill-mq/waybill/internal/cluster"
	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/format"
	"github.com/waybill-mq/waybill/internal/jslog"
	"github.com/waybill-mq/waybill/internal/lease"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/upgrade"
	"github.com/waybill-mq/waybill/internal/users"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/registry/internal/accounts"
	"github.com/waybill-mq/waybill/services/registry/internal/executions"
	"github.com/waybill-mq/waybill/services/registry/internal/fanout"
	"github.com/waybill-mq/waybill/services/registry/internal/functions"
	"github.com/waybill-mq/waybill/services/registry/internal/kv"
	"github.com/waybill-mq/waybill/services/registry/internal/meshconfig"
	"github.com/waybill-mq/waybill/services/registry/internal/schedules"
	"github.com/waybill-mq/waybill/services/registry/internal/workers"
)

const serviceName = "registry"

// Bucket is the name of the KV bucket that stores the registry's records.
const Bucket = kv.BucketName

// Options configures a Service.
type Options struct {
	Mesh mesh.ConnectOptions
	// Instance is the unique name of this instance and must be a single subject token. The default
	// is a random name.
	Instance string
	Version  string
	Logger   *slog.Logger // nil disables logging
	// KeepaliveTimeout is the time without keepalives after which a worker is removed. Workers send
	// keepalives at a third of this interval. The default is protocol.KeepaliveTimeout.
	KeepaliveTimeout time.Duration
	// Tombstone is how long a closed, empty execution keeps refusing publishes. The default is
	// protocol.TombstoneTime.
	Tombstone time.Duration
	// AuditRetention is how long audit log entries are kept, at least one hour. It is stored, and 0
	// keeps the stored value, which is initially 90 days.
	AuditRetention time.Duration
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
	// Change is merged into the stored configuration at every start.
	Change config.Document
	// By is the author recorded in the configuration history. The default is "registry".
	By string
	// Verify, if set, is called before Start stores a configuration that changes the brokers
	// or routes. If it returns an error, Start fails and stores nothing.
	Verify func(ctx context.Context, p protocol.Placement) error
}

// Service is one instance of the registry.
type Service struct {
	o   Options
	log *slog.Logger

	config     *meshconfig.Manager
	workers    *workers.Directory
	executions *executions.Manager
	status     *executions.StatusChecker
	functions  *functions.Provider
	auditLog   *auditlog.Log
	accounts   *accounts.Manager
	schedules  *schedules.Store
	cron       *schedules.Runner
	cluster    *cluster.Inspector
	upgrades   *upgrade.Coordinator
	gate       *format.Gate

	stop mesh.Lifecycle
	done chan struct{}
	once sync.Once
	err  error
}

// New returns a service that is ready to start. It returns INVALID_NAME if Instance is not a valid
// subject token, and an error if the configuration or AuditRetention is invalid.
func New(o Options) (*Service, error) {
	o.Instance = cmp.Or(o.Instance, nuid.Next())
	o.KeepaliveTimeout = cmp.Or(o.KeepaliveTimeout, protocol.KeepaliveTimeout)
	o.Tombstone = cmp.Or(o.Tombstone, protocol.TombstoneTime)
	o.Mesh.Name = cmp.Or(o.Mesh.Name, "waybill-"+serviceName)
	o.Config.By = cmp.Or(o.Config.By, serviceName)
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if err := cmp.Or(scope.CheckToken(o.Instance), auditlog.CheckRetention(o.AuditRetention)); err != nil {
		return nil, err
	}
	log := o.Logger.With("service", serviceName)
	o.Mesh.Logger = cmp.Or(o.Mesh.Logger, log)
	checked := config.Check(o.Config.Seed.Merge(o.Config.Change))
	if err := checked.Err(); err != nil {
		return nil, err
	}
	return &Service{o: o, log: log, gate: format.NewGate(format.Current()), done: make(chan struct{})}, nil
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

func (s *Service) start(ctx context.Context) error {
	nc, err := mesh.Connect(ctx, s.o.Mesh)
	if err != nil {
		return err
	}
	s.stop.Add("connection", func(context.Context) error { nc.Close(); return nil })
	member, err := upgrade.Join(ctx, nc, upgrade.Options{
		Service: serviceName, Instance: s.o.Instance, Version: s.o.Version, Gate: s.gate, OnUnsupported: s.finish, Logger: s.log,
	})
	if err != nil {
		return err
	}
	s.stop.Add("format level", member.Stop)
	if err := s.createComponents(ctx, nc); err != nil {
		return err
	}
	if err := s.config.Init(ctx); err != nil {
		return err
	}
	if err := s.startBackground(ctx); err != nil {
		return err
	}
	service, err := mesh.NewService(nc, mesh.ServiceOptions{
		Name: serviceName, Instance: s.o.Instance, Version: s.o.Version, Logger: s.log, CheckSender: s.accounts.Store.CheckNotRemoved,
	})
	if err != nil {
		return err
	}
	s.stop.Add("endpoints", service.Stop)
	if err := s.serve(service); err != nil {
		return err
	}
	return service.Flush(ctx)
}

// createComponents opens the bucket and connects the components to each other.
func (s *Service) createComponents(ctx context.Context, nc *nats.Conn) error {
	js, err := jetstream.New(nc)
	if err != nil {
		return err
	}
	bucket, err := kv.Open(ctx, js, s.log)
	if err != nil {
		return err
	}
	userStore, err := users.Open(ctx, js, s.log)
	if err != nil {
		return err
	}
	if s.auditLog, err = auditlog.Open(ctx, js, s.o.AuditRetention, s.log); err != nil {
		return err
	}
	s.cluster = cluster.NewInspector(js)
	s.upgrades = upgrade.NewCoordinator(js, format.Newest, lease.Instances)
	shards := fanout.New(js)
	s.config = meshconfig.New(meshconfig.Options{
		Conn: nc, Bucket: bucket, Shards: shards, Users: userStore, Logger: s.log, Startup: meshconfig.Startup(s.o.Config), Offline: s.o.Offline, Gate: s.gate,
		Subscriptions: func(ctx context.Context) []protocol.Subscription { return s.workers.Subscriptions(ctx) }, // s.workers is set below
	})
	s.workers = workers.New(workers.Options{
		Conn: nc, Bucket: bucket, Shards: shards, Config: s.config, Users: userStore, Logger: s.log, KeepaliveTimeout: s.o.KeepaliveTimeout,
	})
	s.accounts = &accounts.Manager{Store: userStore, RemoveRevoked: s.workers.RemoveRevoked}
	s.executions = executions.New(executions.Options{
		Bucket: bucket, Shards: shards, Subscriptions: s.workers, Tombstone: s.o.Tombstone, Logger: s.log,
	})
	s.status = &executions.StatusChecker{Manager: s.executions, Progress: shards.Progress}
	s.functions = functions.New(nc, s.config, s.workers.Workers, s.log)
	s.schedules = &schedules.Store{Bucket: bucket, CheckJob: s.config.CheckJob, CheckOpen: s.executions.CheckOpen}
	s.cron = schedules.NewRunner(bucket, schedules.ShardPublisher{Conn: nc}, s.log)
	return nil
}

// startBackground starts the watches and periodic tasks. It returns once all worker records have
// been read.
func (s *Service) startBackground(ctx context.Context) error {
	background, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	s.stop.Add("watch", func(context.Context) error {
		cancel()
		wg.Wait()
		s.workers.Wait()
		return nil
	})
	read := s.workers.Start(background)
	wg.Go(func() { s.executions.Watch(background) })
	wg.Go(func() { s.executions.RunFinalizer(background) })
	wg.Go(func() { s.config.Watch(background) })
	wg.Go(func() { s.cluster.Prepare(background) })
	wg.Go(func() { s.config.RetireReplaced(background) })
	if !s.o.Offline {
		wg.Go(func() { s.cron.Run(background) })
	}
	select {
	case <-read:
		return nil
	case <-ctx.Done():
		return protocol.Errorf(protocol.CodeUnavailable, "timed out reading the worker records: check that JetStream is available")
	}
}

func (s *Service) serve(service *mesh.Service) error {
	_, err := service.Raw("keepalive", protocol.SubjectKeepalive+"*", "", s.workers.HandleKeepalive)
	_, changedErr := service.Raw("workers-changed", protocol.SubjectWorkerChanged, "", s.workers.HandleWorkerChanged)
	return errors.Join(err, changedErr, s.functions.Serve(service), s.accounts.Serve(service), s.schedules.Serve(service),
		mesh.Endpoint(service, "register", protocol.SubjectRegister, s.workers.Register),
		mesh.Endpoint(service, "deregister", protocol.SubjectDeregister, s.workers.Deregister),
		mesh.Endpoint(service, "workers", protocol.SubjectWorkers, s.workers.ListWorkers),
		mesh.Endpoint(service, "subscriptions", protocol.SubjectSubscription, s.workers.ListSubscriptions),
		mesh.Endpoint(service, "functions", protocol.SubjectFunctions, s.workers.ListFunctions),
		mesh.Endpoint(service, "policy", protocol.SubjectPolicy, s.workers.Policy),
		mesh.Endpoint(service, "observers", protocol.SubjectObservers, s.workers.ListObservers),
		mesh.Endpoint(service, "observer-remove", protocol.SubjectObserverRemove, s.workers.RemoveObserver),
		mesh.Endpoint(service, "config", protocol.SubjectConfig, s.config.Get),
		mesh.Endpoint(service, "config-change", protocol.SubjectConfigEdit, s.config.Edit),
		mesh.Endpoint(service, "config-history", protocol.SubjectConfigHistory, s.config.History),
		mesh.Endpoint(service, "define", protocol.SubjectDefine, s.config.Define),
		mesh.Endpoint(service, "definitions", protocol.SubjectDefinitions, s.config.ListDefinitions),
		mesh.Endpoint(service, "queue-remove", protocol.SubjectQueueRemove, s.config.RemoveQueue),
		mesh.Endpoint(service, "executions", protocol.SubjectExecutions, s.executions.List),
		mesh.Endpoint(service, "execution-close", protocol.SubjectExecutionClose, s.executions.Close),
		mesh.Endpoint(service, "execution-reopen", protocol.SubjectExecutionReopen, s.executions.Reopen),
		mesh.NamedEndpoint(service, "execution-status", protocol.SubjectExecutionStatus, s.status.Status),
		mesh.Endpoint(service, "audit-log", protocol.SubjectAuditLog, s.auditLog.List),
		mesh.Endpoint(service, "cluster-verify", protocol.SubjectClusterVerify, s.cluster.Verify),
		mesh.Endpoint(service, "cluster-remove", protocol.SubjectClusterRemove, s.cluster.Remove),
		mesh.Endpoint(service, "upgrade-status", protocol.SubjectUpgradeStatus, s.upgrades.Status),
		mesh.Endpoint(service, "upgrade-finalize", protocol.SubjectUpgradeFinalize, s.upgrades.Finalize),
		mesh.BroadcastEndpoint(service, "cluster-status", protocol.SubjectClusterStatus, s.cluster.Status),
		mesh.BroadcastEndpoint(service, "stats", protocol.SubjectStats, s.stats),
		mesh.BroadcastEndpoint(service, "ready", protocol.SubjectReady, s.ready),
		backup.Serve(service, s.o.Version),
		jslog.ServeStorage(service),
	)
}

// Stop finishes pending requests and disconnects. It waits at most until ctx ends. Repeated calls
// wait for the first call to finish.
func (s *Service) Stop(ctx context.Context) error {
	err := s.stop.Stop(ctx)
	s.finish(err)
	return err
}

func (s *Service) finish(err error) {
	s.once.Do(func() {
		s.err = err
		close(s.done)
	})
}

// Done returns a channel that is closed when the service has stopped, or must be stopped because the
// mesh's format level was raised beyond this version's.
func (s *Service) Done() <-chan struct{} { return s.done }

// Err returns the error that the service stopped with, if any. It is valid after Done is closed.
func (s *Service) Err() error { return s.err }

func (s *Service) stats(context.Context, protocol.Empty) (protocol.Stats, error) {
	registered, subscriptions, served := s.workers.Size()
	failing, failures := s.cron.Stats()
	return protocol.Stats{
		Service: serviceName, Instance: s.o.Instance, Version: s.o.Version,
		Counters: map[string]uint64{"schedule_failures": failures},
		Gauges: map[string]float64{
			"workers": float64(registered), "subscriptions": float64(subscriptions), "functions": float64(served),
			"schedules_failing": float64(failing),
		},
	}, nil
}

// ready reports whether the watch of the worker records is in sync with the bucket. It need not
// check the initial read, which finished before this endpoint was registered.
func (s *Service) ready(context.Context, protocol.Empty) (protocol.Ready, error) {
	r := protocol.Ready{Service: serviceName, Instance: s.o.Instance, Version: s.o.Version, Ready: s.workers.InSync()}
	if !r.Ready {
		r.NotReady = []string{"cannot watch the worker records: check that JetStream is available"}
	}
	return r, nil
}
