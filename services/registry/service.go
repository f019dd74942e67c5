// Package registry implements the registry service. It tracks workers with their subscriptions and
// functions, and stores the configuration and the users. It also runs the cron
// schedules.
//
// This package only wires, starts and stops the components in its internal directory.
package registry

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/internal/config"
	"github.com/waybill-mq/waybill/internal/nats/cluster"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/ops/pause"
	"github.com/waybill-mq/waybill/internal/ops/upgrade"
	"github.com/waybill-mq/waybill/internal/security/auditlog"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/storage/backup"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry/internal/accounts"
	"github.com/waybill-mq/waybill/services/registry/internal/declarations"
	"github.com/waybill-mq/waybill/services/registry/internal/fanout"
	"github.com/waybill-mq/waybill/services/registry/internal/functions"
	"github.com/waybill-mq/waybill/services/registry/internal/kv"
	"github.com/waybill-mq/waybill/services/registry/internal/listings"
	"github.com/waybill-mq/waybill/services/registry/internal/meshconfig"
	"github.com/waybill-mq/waybill/services/registry/internal/schedules"
	"github.com/waybill-mq/waybill/services/registry/internal/workers"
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
	// KeepaliveTimeout is the time without keepalives after which a worker is removed. Workers send
	// keepalives at a third of this interval. The default is clientwire.KeepaliveTimeout.
	KeepaliveTimeout time.Duration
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

// ConfigOptions controls how Start initializes the mesh's configuration. By defaults to "registry".
type ConfigOptions = meshconfig.Startup

// Service is one instance of the registry.
type Service struct {
	o   Options
	log *slog.Logger

	config    *meshconfig.Manager
	workers   *workers.Directory
	declared  *declarations.Manager
	functions *functions.Provider
	auditLog  *auditlog.Log
	accounts  *accounts.Manager
	schedules *schedules.Store
	cron      *schedules.Runner
	cluster   *cluster.Inspector
	upgrades  *upgrade.Coordinator
	conn      *nats.Conn
	js        jetstream.JetStream
	gate      *format.Gate
	pause     pause.State

	stop mesh.Lifecycle
}

// New returns a service that is ready to start. It returns INVALID_NAME if Instance is not a valid
// subject token, and an error if the configuration or AuditRetention is invalid.
func New(o Options) (*Service, error) {
	o.Instance = cmp.Or(o.Instance, nuid.Next())
	o.KeepaliveTimeout = cmp.Or(o.KeepaliveTimeout, clientwire.KeepaliveTimeout)
	o.Mesh.Name = cmp.Or(o.Mesh.Name, "waybill-"+serviceName)
	o.Config.By = cmp.Or(o.Config.By, serviceName)
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	if err := cmp.Or(scope.CheckToken(o.Instance), auditlog.CheckRetention(o.AuditRetention)); err != nil {
		return nil, err
	}
	log := o.Logger.With("service", serviceName)
	o.Mesh.Logger = cmp.Or(o.Mesh.Logger, log)
	checked := config.Check(o.Config.Seed.Merge(o.Config.Change))
	if err := checked.Err(); err != nil {
		return nil, err
	}
	return &Service{o: o, log: log, gate: format.NewGate(format.Current())}, nil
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
	nc, err := s.stop.Connect(ctx, s.o.Mesh)
	if err != nil {
		return err
	}
	member, err := upgrade.Join(ctx, nc, upgrade.Options{
		Service: serviceName, Instance: s.o.Instance, Version: s.o.Version, Gate: s.gate, Pause: &s.pause, OnUnsupported: s.stop.End, Logger: s.log,
	})
	if err != nil {
		return err
	}
	s.stop.Add("format level", member.Stop)
	if s.pause.IsPaused() {
		s.log.Warn("mesh is paused", "reason", wire.PausedWarning)
	}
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
		User: s.accounts.Store.User,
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
	s.cluster = cluster.NewInspector(nc)
	s.upgrades = upgrade.NewCoordinator(js, format.Newest, lease.Instances)
	shards := fanout.New(js)
	s.declared = declarations.New(shards, s.log)
	s.config = meshconfig.New(meshconfig.Options{
		Conn: nc, Bucket: bucket, Shards: shards, Users: userStore, Logger: s.log, Startup: s.o.Config, Offline: s.o.Offline, Pause: &s.pause, Gate: s.gate,
		Subscriptions: func(ctx context.Context) ([]wire.Subscription, error) { return s.workers.Subscriptions(ctx) }, // s.workers is set below
		OnChange:      s.declared.Notify,
	})
	s.workers = workers.New(workers.Options{
		Conn: nc, Bucket: bucket, Shards: shards, Config: s.config, Users: userStore, Logger: s.log, KeepaliveTimeout: s.o.KeepaliveTimeout,
		Applications: s.declared, Gate: s.gate,
	})
	s.declared.Config, s.declared.Workers, s.declared.Gate = s.config, s.workers, s.gate
	s.accounts = &accounts.Manager{Store: userStore, RemoveRevoked: s.workers.RemoveRevoked, ObserversOf: s.workers.ObserversOf}
	s.conn, s.js = nc, js
	s.functions = functions.New(nc, s.config, s.workers.Workers, s.log)
	s.schedules = &schedules.Store{
		Bucket: bucket, Gate: s.gate, CheckJob: s.config.CheckJob,
		Status:     schedules.ShardPublisher{Conn: nc}.Status,
		BrokerKind: func(queue string) string { return s.config.Current().BrokerKind(queue) },

		CheckUndeclared: s.declared.Schedules.CheckUndeclared,
	}
	s.cron = schedules.NewRunner(bucket, schedules.ShardPublisher{Conn: nc}, s.log)
	s.cron.Gate = s.gate
	s.connectDeclarations(bucket)
	return nil
}

// connectDeclarations sets the fields of the components that apply declared schedules and report dropped stages.
func (s *Service) connectDeclarations(bucket *kv.Bucket) {
	declared, dropped := s.declared.Schedules, s.declared.Dropped
	declared.Store, declared.Workers = schedules.Declared{Bucket: bucket, Gate: s.gate}, s.workers
	declared.StoredNames, declared.BrokerKind = s.cron.Names, s.schedules.BrokerKind
	dropped.Workers = s.workers
	dropped.Declarations = func() wire.Declarations { return s.config.Current().Declarations() }
	dropped.CountHeld = func(ctx context.Context, q wire.HeldRequest) (map[string]int64, mesh.Missing, error) {
		return admin.HeldMessages(ctx, s.conn, q)
	}
}

// startBackground starts the watches and periodic tasks. It returns once all worker records have
// been read.
func (s *Service) startBackground(ctx context.Context) error {
	background, cancel := context.WithCancel(context.Background())
	read := s.workers.Start(background)
	s.stop.Add("workers", func(context.Context) error {
		cancel()
		s.workers.Wait()
		return nil
	})
	s.stop.Go("watches", s.config.Watch, s.cluster.Prepare, s.pause.Defer(s.config.RetireReplaced))
	if !s.o.Offline {
		s.stop.Go("schedules", s.pause.Defer(s.cron.Run))
		s.stop.Go("audit log", s.pause.Defer(s.expireAuditLog))
	}
	select {
	case <-read:
		if !s.o.Offline {
			s.stop.Go("declarations", s.pause.Defer(s.declared.Run), s.pause.Defer(s.declared.Schedules.Run), s.pause.Defer(s.declared.Dropped.Run))
		}
		return nil
	case <-ctx.Done():
		return protocol.Errorf(protocol.CodeUnavailable, "timed out reading the worker records: check that JetStream is available")
	}
}

// expireAuditLog applies the audit log's retention until ctx ends.
func (s *Service) expireAuditLog(ctx context.Context) {
	for wait := time.Duration(0); mesh.Sleep(ctx, wait); wait = auditlog.ExpiryInterval {
		if err := s.auditLog.Expire(ctx); err != nil && ctx.Err() == nil {
			s.log.Warn("failed to delete old audit log entries; retrying", "error", err)
		}
	}
}

func (s *Service) serve(service *mesh.Service) error {
	err := s.workers.SubscribeKeepalives(service)
	_, changedErr := service.Raw("workers-changed", wire.SubjectWorkerChanged, "", s.workers.HandleWorkerChanged)
	return errors.Join(err, changedErr, s.functions.Serve(service), s.accounts.Serve(service), s.schedules.Serve(service),
		listings.Merger{Conn: s.conn}.Serve(service),
		mesh.Handle(service, wire.OpRegister, pause.Guard(&s.pause, s.workers.Register)),
		mesh.Handle(service, wire.OpDeregister, s.workers.Deregister),
		mesh.Handle(service, wire.OpWorkers, s.workers.ListWorkers),
		mesh.Handle(service, wire.OpSubscription, s.workers.ListSubscriptions),
		mesh.Handle(service, wire.OpFunctions, s.workers.ListFunctions),
		mesh.Handle(service, wire.OpPolicy, s.workers.Policy),
		mesh.Handle(service, wire.OpObservers, s.workers.ListObservers),
		mesh.Handle(service, wire.OpObserverExpire, pause.Guard(&s.pause, s.workers.ExpireObserver)),
		mesh.Handle(service, wire.OpObserverRemove, pause.Guard(&s.pause, s.workers.RemoveObserver)),
		mesh.Handle(service, wire.OpConfig, s.config.Get),
		mesh.Handle(service, wire.OpConfigEdit, s.config.Edit),
		mesh.Handle(service, wire.OpConfigHistory, s.config.History),
		mesh.Handle(service, wire.OpDefine, pause.Guard(&s.pause, s.define)),
		mesh.Handle(service, wire.OpDefinitions, s.config.ListDefinitions),
		mesh.Handle(service, wire.OpQueueRemove, pause.Guard(&s.pause, s.declared.Remove)),
		mesh.Handle(service, wire.OpQueueOptions, s.declared.Report),
		mesh.Handle(service, wire.OpForgetOptions, s.workers.ForgetOptions),
		mesh.Handle(service, wire.OpAuditLog, s.auditLog.List),
		mesh.Handle(service, wire.OpClusterVerify, s.cluster.Verify),
		mesh.Handle(service, wire.OpClusterRemove, s.cluster.Remove),
		mesh.Handle(service, wire.OpUpgradeStatus, s.upgrades.Status),
		mesh.Handle(service, wire.OpUpgradeFinalize, s.upgrades.Finalize),
		mesh.Handle(service, wire.OpMeshResume, s.resume),
		mesh.Handle(service, wire.OpClusterStatus, s.cluster.Status),
		mesh.Handle(service, wire.OpStats, s.stats),
		mesh.Handle(service, wire.OpReady, s.ready),
		backup.Serve(service, s.o.Version),
		jslog.ServeStorage(service),
	)
}

func (s *Service) resume(ctx context.Context, _ wire.MeshResumeRequest) (wire.MeshResumeReply, error) {
	wasPaused, err := pause.Resume(ctx, s.js)
	return wire.MeshResumeReply{Changed: wasPaused}, err
}

// Stop finishes pending requests and disconnects. It waits at most until ctx ends. Repeated calls
// wait for the first call to finish.
func (s *Service) Stop(ctx context.Context) error {
	return s.stop.Stop(ctx)
}

// Done returns a channel that is closed when the service has stopped, or must be stopped because the
// mesh's format level was raised beyond this version's.
func (s *Service) Done() <-chan struct{} { return s.stop.Done() }

// Err returns the error that the service stopped with, if any. It is valid after Done is closed.
func (s *Service) Err() error { return s.stop.Err() }

func (s *Service) stats(context.Context, protocol.Empty) (wire.Stats, error) {
	registered, subscriptions, served := s.workers.Size()
	failing, failures := s.cron.Stats()
	stats := wire.Stats{
		Service: serviceName, Instance: s.o.Instance, Version: s.o.Version,
		Counters: map[string]uint64{"schedule_failures": failures},
		Depths:   s.config.Current().DeclaredRoutes(),
		Gauges: map[string]float64{
			"workers": float64(registered), "subscriptions": float64(subscriptions), "functions": float64(served),
			"schedules_failing": float64(failing), "stages_dropped": float64(len(s.declared.Dropped.Held())),
		},
	}
	if s.pause.IsPaused() {
		stats.Gauges["restore_paused"] = 1
	}
	return stats, nil
}

// ready reports whether the watch of the worker records is in sync with the bucket. It need not
// check the initial read, which finished before this endpoint was registered.
func (s *Service) ready(context.Context, protocol.Empty) (wire.Ready, error) {
	r := wire.Ready{Service: serviceName, Instance: s.o.Instance, Version: s.o.Version, Ready: s.workers.InSync()}
	r.Warnings = append(s.pause.Warnings(), s.declared.Dropped.Describe()...)
	if !r.Ready {
		r.NotReady = []string{"cannot watch the worker records: check that JetStream is available"}
	}
	return r, nil
}
