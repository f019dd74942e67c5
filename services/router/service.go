// Package router accepts publishes, delivers messages to workers and settles them according to
// their outcomes. Queues are hashed to a fixed number of shards. Each shard has one ledger and is
// owned by one router at a time.
package router

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"
	"go.opentelemetry.io/otel"

	"github.com/waybill-mq/waybill/internal/lease"
	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/quota"
	"github.com/waybill-mq/waybill/internal/shardhost"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/tracing"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
)

const (
	serviceName       = "router"
	closeTimeout      = 5 * time.Second
	drainPollInterval = 5 * time.Millisecond
)

// Each message id needs random bytes, which a pool makes cheap. The pool must be enabled before any
// id is generated.
var _ = func() bool {
	uuid.EnableRandPool()
	return true
}()

// Options configures a router.
type Options struct {
	// Mesh configures the connections to NATS.
	Mesh mesh.ConnectOptions
	// Instance is the router's unique name. The default is random. A router that restarts with the
	// same name regains its shards immediately.
	Instance string
	Version  string
	Logger   *slog.Logger
	// Brokers lists the remote brokers that are available in addition to builtin.
	Brokers []broker.Remote
	// UseRegistryConfig makes the router read its brokers from the mesh configuration. Start then
	// waits for the registry.
	UseRegistryConfig bool
	// Adapter names the element of Brokers that stores the queues. The default is builtin.
	// Scheduled messages are always builtin until they are due, and so are listener queues unless
	// the broker is pub/sub only.
	Adapter string
	// Shards is the number of shards that is created when the mesh first starts. The default is 16.
	Shards int
	// Replicas is the number of replicas of the log. The default is 1.
	Replicas int
	// ExternalSyncAlways declares that an external NATS syncs every write, which it does
	// not report to clients. The sync mode that an embedded NATS reports takes precedence.
	ExternalSyncAlways bool
	// MemoryLimit is the limit in bytes from which the memory quota is derived. The
	// default is quota.MemoryLimit.
	MemoryLimit int64
	// Limits are optional quotas in addition to those derived from memory and storage.
	Limits Limits
	// Space measures the storage of a NATS server in this process. By default the
	// router measures it over its connection.
	Space func() (protocol.DiskSpace, error)
	// Slack is the number of bytes by which the log may exceed twice its live data. The default is
	// ledger.DefaultSlack, or less on a small disk.
	Slack int64
	// InMemory stores the log in memory. It takes effect only at the mesh's first start. Messages
	// are then lost when NATS stops, which publish receipts report.
	InMemory bool
	// MaxPayload is the maximum payload size in bytes. The default is 1 MiB. It is reduced if NATS
	// has a lower limit.
	MaxPayload int
	// BodyCacheBytes limits the message bodies that are cached in memory. The default is 64 MiB, or
	// 1/16 of the memory limit if that is less.
	BodyCacheBytes int64
	// DrainTimeout is how long Stop waits for the outcomes of in-flight deliveries, unless its
	// context ends first. The default is 10 s.
	DrainTimeout time.Duration
	// AcceptLoss allows the router to open a corrupt log and lose the unreadable records.
	AcceptLoss bool
}

// Service is a router instance.
type Service struct {
	opts    Options
	log     *slog.Logger
	started time.Time
	tracer  *tracing.Tracer // nil if tracing is disabled

	conn       *nats.Conn // publishes, deliveries, outcomes and endpoints
	ledgerConn *nats.Conn // ledger writes and reads
	mesh       *mesh.Service
	leases     *lease.Manager
	builtin    *builtin.Broker
	bodies     *ledger.BodyCache

	refs        atomic.Pointer[[]*shardRef]
	inbox       string
	maxPayload  int
	ackTemplate ackTemplate // for publishes to builtin
	brokers     brokerPool
	depths      Qbrokerpool_DepthCache
	// runJobsInWorkerNamespace is set if a job runs in the namespace of the worker that receives
	// it.
	runJobsInWorkerNamespace bool

	settings        settingsCache
	workers         *Qworkers_Cache
	definitions     *Qworkers_Definitions
	presence        *Qworkers_Presence
	peers           peerLoads
	reserve         storageReserve
	storage         *storageMonitor
	quotas          *quota.Tracker
	loads           *ledger.LoadReporter
	handoverTargets Qhandover_Targets

	draining   atomic.Bool
	superseded atomic.Uint64 // outcomes for messages that are no longer stored
	refused    atomic.Uint64

	lifecycle  mesh.Lifecycle
	background sync.WaitGroup // goroutines of startBackground
	shardTasks sync.WaitGroup // goroutines that belong to open shards
	stopOnce   sync.Once
	done       chan struct{}
	err        error
}

// New validates o and returns a router. Call Start to run it.
func New(o Options) (*Service, error) {
	o.Instance = cmp.Or(o.Instance, nuid.Next())
	o.MemoryLimit = cmp.Or(o.MemoryLimit, quota.MemoryLimit())
	o.MaxPayload = cmp.Or(o.MaxPayload, protocol.DefaultMaxPayload)
	o.BodyCacheBytes = cmp.Or(o.BodyCacheBytes, quota.CacheSize(o.MemoryLimit))
	o.DrainTimeout = cmp.Or(o.DrainTimeout, 10*time.Second)
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.MaxPayload < 1 || o.Shards < 0 || o.DrainTimeout < 0 {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid router options: MaxPayload, Shards and DrainTimeout must not be negative")
	}
	if err := scope.CheckToken(o.Instance); err != nil {
		return nil, err
	}
	s := &Service{
		opts: o, log: o.Logger.With("service", serviceName), started: time.Now(),
		inbox: nats.NewInbox(), done: make(chan struct{}),
		tracer: tracing.New(otel.GetTracerProvider(), instrumentationName, o.Version),
	}
	s.workers, s.definitions, s.presence = newWorkerCache(s), newDefinitionCache(s), newPresenceMonitor(s)
	s.settings.current = protocol.DefaultSettings()
	s.builtin = builtin.New(protocol.DurabilityMemory, s.handoverTargetsOf) // until the storage is measured
	s.quotas, s.loads = quota.NewTracker(o.MemoryLimit), ledger.NewLoadReporter()
	s.ackTemplate = newAckTemplate(s.builtin.Name())
	s.brokers.changed = make(chan struct{}, 1)
	if err := s.initFixedPlacement(); err != nil {
		return nil, err
	}
	return s, nil
}

// Start connects to NATS, acquires this router's shards and begins serving. It returns UNAVAILABLE
// if NATS is unreachable until ctx ends, and a *ledger.CorruptionError if a log is corrupt.
func (s *Service) Start(ctx context.Context) (err error) {
	defer func() {
		if err != nil {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeTimeout)
			defer cancel()
			err = errors.Join(err, s.Stop(ctx))
		}
	}()
	for _, step := range []func(context.Context) error{s.connect, s.checkProvider, s.openBrokers, s.loadPlacement, s.acquireShards, s.subscribeEvents, s.startBackground, s.serve} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// connect opens both NATS connections. Message traffic uses TCP, which pipelines better. Ledger
// writes are sequential, so they use the in-process connection, if there is one, for its lower
// latency.
func (s *Service) connect(ctx context.Context) error {
	o := s.opts.Mesh
	o.Logger, o.Name = s.log, cmp.Or(o.Name, "waybill-router")
	bulk := o
	if bulk.URL != "" {
		bulk.InProcess = nil
	}
	var err error
	if s.conn, err = mesh.Connect(ctx, bulk); err != nil {
		return err
	}
	s.lifecycle.Add("connection", func(context.Context) error { return closeConn(s.conn) })
	o.Name, o.NoBuffer = o.Name+"-ledgers", true
	if s.ledgerConn, err = mesh.Connect(ctx, o); err != nil {
		return err
	}
	s.lifecycle.Add("ledger connection", func(context.Context) error { return closeConn(s.ledgerConn) })
	s.maxPayload = min(s.opts.MaxPayload, int(s.conn.MaxPayload())-protocol.MaxHeaderBytes-2*protocol.MaxErrorText)
	if s.maxPayload < 1 {
		return protocol.Errorf(protocol.CodeUnsupported, "the NATS max_payload of %d bytes is too small: raise it, to 8 MiB if possible", s.conn.MaxPayload())
	}
	if s.maxPayload < s.opts.MaxPayload {
		s.log.Warn("payload limit reduced to fit the NATS max_payload", "bytes", s.maxPayload, "configured", s.opts.MaxPayload)
	}
	if limit := ledger.MaxMessageSize(s.conn.MaxPayload()); limit < s.maxPayload {
		s.log.Warn("builtin queues have a lower payload limit than max_payload; route larger messages to a remote broker", "bytes", limit, "configured", s.maxPayload)
	}
	return nil
}

// closeConn flushes and closes nc.
func closeConn(nc *nats.Conn) error {
	if nc.IsConnected() {
		if err := nc.FlushTimeout(closeTimeout); err != nil && !errors.Is(err, nats.ErrConnectionClosed) {
			nc.Close()
			return err
		}
	}
	nc.Close()
	return nil
}

// acquireShards opens this router's share of the shards. They start dispatching once their workers
// are loaded from the registry.
func (s *Service) acquireShards(ctx context.Context) (err error) {
	s.mesh, err = mesh.NewService(s.conn, mesh.ServiceOptions{
		Name: serviceName, Instance: s.opts.Instance, Version: s.opts.Version, Logger: s.log,
	})
	if err != nil {
		return err
	}
	s.lifecycle.Add("endpoints", s.mesh.Stop)
	s.bodies = ledger.NewBodyCache(s.opts.BodyCacheBytes)
	s.leases = lease.NewManager(lease.Options{
		Conn: s.ledgerConn, Service: serviceName, Ledgers: s.opts.Shards, Instance: s.opts.Instance,
		Replicas: s.opts.Replicas, Open: s.openShard, AcceptLoss: s.opts.AcceptLoss, Slack: s.opts.Slack, Memory: s.opts.InMemory, Logger: s.log,
	})
	s.storage = newStorageMonitor(s)
	if _, err := s.mesh.Raw("answers", s.inbox+".>", "", s.routeReply); err != nil {
		return err
	}
	if err := mesh.BroadcastEndpoint(s.mesh, "ready", protocol.SubjectReady, s.ready); err != nil {
		return err
	}
	// Opening a shard makes the other instances report their load.
	if _, err := s.mesh.Raw("load", protocol.SubjectLoad, "", s.receiveLoad); err != nil {
		return err
	}
	s.lifecycle.Add("shards", s.closeShards)
	return s.leases.Start(ctx)
}

// closeShards releases all shards and waits for their goroutines.
func (s *Service) closeShards(ctx context.Context) error {
	err := s.leases.Stop(ctx)
	s.shardTasks.Wait()
	return err
}

// subscribeEvents subscribes to keepalives, registry events and suspect announcements.
func (s *Service) subscribeEvents(context.Context) error {
	s.initShardRefs(s.leases.Total())
	for _, sub := range []struct {
		name, subject string
		handle        nats.MsgHandler
	}{
		{"keepalive", protocol.SubjectKeepalive + "*", s.presence.handleKeepalive},
		{"workers", protocol.SubjectWorkerChanged, s.workers.handleWorkerChanged},
		{"settings", protocol.SubjectSettingsChanged, s.handleSettingsChanged},
		{"config", protocol.SubjectConfigChanged, s.definitions.handleConfigChanged},
		{"suspects", Qworkers_SubjectSuspect, suspectAnnouncements(s)},
	} {
		if _, err := s.mesh.Raw(sub.name, sub.subject, "", sub.handle); err != nil {
			return err
		}
	}
	return nil
}

// startBackground starts the goroutines that monitor the registry, workers, brokers and storage.
// They keep running while the shards drain.
func (s *Service) startBackground(context.Context) error {
	ctx, cancel := context.WithCancel(context.Background())
	s.lifecycle.Add("background tasks", func(context.Context) error {
		cancel()
		s.background.Wait()
		return nil
	})
	status := s.conn.StatusChanged(nats.CONNECTED)
	s.background.Go(func() { s.workers.run(ctx) })
	s.background.Go(func() { s.definitions.run(ctx) })
	s.background.Go(func() { s.presence.run(ctx) })
	s.background.Go(func() { s.watchReconnects(ctx, status) })
	s.background.Go(func() { s.loads.Run(ctx, s.conn, s.log, s.publishLoad) })
	s.storage.prime(ctx)
	s.background.Go(func() { s.storage.run(ctx) })
	s.background.Go(func() { s.discoverHandoverTargets(ctx) })
	s.background.Go(func() { s.runOwnerProbes(ctx) })
	s.background.Go(func() { s.runBrokerMaintenance(ctx) })
	s.background.Go(func() { s.runDepthRefresh(ctx) })
	s.background.Go(func() { watchUnresolved(ctx, s.shardRefs()) })
	s.lifecycle.Add("deliveries", s.drain)
	return nil
}

// watchReconnects resets worker timeouts and refreshes the caches after each reconnect, because
// events may have been lost.
func (s *Service) watchReconnects(ctx context.Context, status <-chan nats.Status) {
	for {
		select {
		case <-status:
			s.presence.resetTimeouts()
			s.workers.refreshSoon()
			s.definitions.refreshSoon()
		case <-ctx.Done():
			return
		}
	}
}

// serve subscribes to publishes and requests. It returns after NATS has registered the
// subscriptions.
func (s *Service) serve(ctx context.Context) error {
	queues, err := s.mesh.Raw("publish-queue", protocol.SubjectPublishQueue+">", mesh.QueueGroup,
		s.newQueueIngress(protocol.SubjectPublishQueue, true).handlePublish)
	if err != nil {
		return err
	}
	s.lifecycle.Add("publishes", queues.Drain) // other routers then receive the publishes
	topics, err := s.mesh.Raw("publish-topic", protocol.SubjectPublishTopic+">", mesh.QueueGroup,
		s.newTopicIngress(protocol.SubjectPublishTopic, true).handlePublish)
	if err != nil {
		return err
	}
	s.lifecycle.Add("publishes to topics", topics.Drain)
	jobs, err := s.mesh.Raw("publish-job", protocol.SubjectPublishJob+">", mesh.QueueGroup, s.newJobIngress(protocol.SubjectPublishJob, true).handlePublish)
	if err != nil {
		return err
	}
	s.lifecycle.Add("jobs", jobs.Drain)
	enqueues, err := s.mesh.Raw("enqueue", protocol.FunctionSubject(protocol.DefaultNamespace, protocol.FunctionEnqueue), mesh.QueueGroup, s.newEnqueueIngress(true).handleCall)
	if err != nil {
		return err
	}
	s.lifecycle.Add("enqueue", enqueues.Drain)
	data, err := s.mesh.Raw("publish-data", protocol.FunctionSubject("*", protocol.FunctionPublish), mesh.QueueGroup, s.newPublishCallIngress(true).handleCall)
	if err != nil {
		return err
	}
	s.lifecycle.Add("publish calls", data.Drain)
	if err := mesh.BroadcastEndpoint(s.mesh, "shards", protocol.SubjectShardInfo, s.shardInfo); err != nil {
		return err
	}
	if err := mesh.BroadcastEndpoint(s.mesh, "prepare", protocol.SubjectPrepare, s.preparePlacement); err != nil {
		return err
	}
	if err := mesh.BroadcastEndpoint(s.mesh, "brokers", protocol.SubjectBrokers, s.listBrokers); err != nil {
		return err
	}
	if err := mesh.BroadcastEndpoint(s.mesh, "queues", protocol.SubjectQueues, s.listQueues); err != nil {
		return err
	}
	if err := mesh.BroadcastEndpoint(s.mesh, "executions", protocol.SubjectRouterExecutions, s.listExecutions); err != nil {
		return err
	}
	if err := mesh.Endpoint(s.mesh, "history", protocol.HistorySubject(serviceName), shardhost.NewHistorySearcher(s.conn, serviceName).Find); err != nil {
		return err
	}
	if err := mesh.BroadcastEndpoint(s.mesh, "stats", protocol.SubjectStats, s.stats); err != nil {
		return err
	}
	return s.mesh.Flush(ctx)
}

// Stop shuts the router down. It refuses publishes, stops dispatching, waits up to
// Options.DrainTimeout for in-flight deliveries, commits and disconnects. It returns early if ctx
// ends. The shards' next owner takes over unfinished deliveries. Further calls wait for the first
// one.
func (s *Service) Stop(ctx context.Context) error {
	err := s.lifecycle.Stop(ctx)
	s.stopOnce.Do(func() {
		s.err = err
		close(s.done)
	})
	return err
}

// Done returns a channel that is closed when the router has stopped.
func (s *Service) Done() <-chan struct{} { return s.done }

// Err returns the error with which the router stopped. Call it only after Done is closed.
func (s *Service) Err() error { return s.err }

// clock converts now to monotonic nanoseconds since New. Timeouts use it so that changes to the
// system clock do not affect them.
func (s *Service) clock(now time.Time) int64 { return int64(now.Sub(s.started)) }

// drain stops dispatching and waits up to Options.DrainTimeout for unsettled deliveries. It does
// not wait if other routers are running, because they can take over the shards and receive the
// outcomes.
func (s *Service) drain(ctx context.Context) error {
	s.draining.Store(true)
	s.eachShard((*shard).drain)
	if !s.leases.Alone() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.opts.DrainTimeout)
	defer cancel()
	ticker := time.NewTicker(drainPollInterval)
	defer ticker.Stop()
	for s.unsettledCount() > 0 {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			s.log.Info("drain timed out; the next shard owner takes over the in-flight deliveries", "deliveries", s.unsettledCount())
			return nil
		}
	}
	return nil
}

// unsettledCount returns the number of in-flight deliveries plus the failed ones whose retry action
// is not committed.
func (s *Service) unsettledCount() (n int64) {
	for _, ref := range s.shardRefs() {
		if o := ref.owned.Load(); o != nil {
			n += o.shard.inFlight.Load() + o.shard.unrecorded.Load()
		}
	}
	return n
}

// inFlightCount returns the number of in-flight deliveries.
func (s *Service) inFlightCount() (n int64) {
	for _, ref := range s.shardRefs() {
		if o := ref.owned.Load(); o != nil {
			n += o.shard.inFlight.Load()
		}
	}
	return n
}
