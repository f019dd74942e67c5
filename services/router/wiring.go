package router

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"go.opentelemetry.io/otel"

	"github.com/waybill-mq/waybill/internal/nats/cluster"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/telemetry/latency"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/natsauth"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/internal/admin"
	"github.com/waybill-mq/waybill/services/router/internal/admin/control"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/delivery/result"
	"github.com/waybill-mq/waybill/services/router/internal/execution"
	"github.com/waybill-mq/waybill/services/router/internal/execution/join"
	"github.com/waybill-mq/waybill/services/router/internal/ingress"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/shard"
	"github.com/waybill-mq/waybill/services/router/internal/staging/limits"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// instrumentationName is the OpenTelemetry scope name of the router's spans.
const instrumentationName = "github.com/waybill-mq/waybill/services/router"

// watchUsers starts following the users' restrictions.
func (s *Service) watchUsers(ctx context.Context) error {
	js, err := jetstream.New(s.conn)
	if err != nil {
		return err
	}
	store, err := users.Open(ctx, js, s.log)
	if err != nil {
		return err
	}
	s.users = users.NewCache(store, s.log)
	s.lifecycle.Go("users", s.users.Run)
	return nil
}

func (s *Service) user(name string) (*wire.User, error) {
	return s.users.Get(context.Background(), name)
}

// wire creates the router's components and connects them to each other. It starts none of them.
func (s *Service) wire(context.Context) error {
	o := &s.opts
	env := &shard.Env{
		Instance: o.Instance, Inbox: nats.NewInbox(), WorkerInbox: workers.Inbox(nats.NewInbox()), Log: s.log, Conn: s.conn, Clock: clock.New(),
		Tracer: tracing.New(otel.GetTracerProvider(), instrumentationName, o.Version), Replier: publish.NewReplier(s.conn, s.log),
		Depths: new(brokerpool.DepthCache), HandoverTargets: new(shard.Targets), Latencies: latency.NewRecorder(),
		Superseded: new(atomic.Uint64), ShardTasks: new(sync.WaitGroup), StallThreshold: o.StallThreshold,
		DepthSlots: make(chan struct{}, execution.MaxDepthQueries), PayloadLimit: s.maxPayload.Any,
	}
	h := &host{env: env, version: o.Version, loads: ledger.NewLoadReporter(), memoryLimit: o.MemoryLimit}
	env.Loads = h.loads
	s.host = h
	env.Builtin = builtin.New(protocol.DurabilityMemory, env.HandoverTargets.Of) // publish receipts report the weakest durability until the storage has been inspected
	env.Limits = limits.NewEnforcer(o.Limits, o.MemoryLimit)
	env.Limits.PerUser = natsauth.Required(s.conn)
	env.Leases = lease.NewManager(lease.Options{
		Conn: s.ledgerConn, Service: serviceName, Ledgers: o.Shards, DefaultLedgers: o.DefaultShards, Instance: o.Instance,
		Open: h.open, Preloaded: shard.Preloaded, AcceptLoss: o.AcceptLoss, Slack: o.Slack, Local: o.Local, Memory: o.InMemory, Gate: s.gate,
		Logger: o.Logger, // the manager adds the service attribute itself
	})
	env.Brokers = brokerpool.New(brokerpool.Options{
		Conn: s.conn, Log: s.log, NewBroker: o.NewBroker, OnChange: h.applyPlacement, Pause: &s.pause,
		WantedRevision: func() uint64 { return env.Settings.Current().PlacementRevision },
	})
	h.view = workers.NewView(workers.Options{
		Conn: s.conn, Log: s.log, Clock: env.Clock, Instance: o.Instance, Inbox: env.WorkerInbox,
		ShardCount: h.ShardCount, OnSettings: env.Brokers.SyncSoon, Mesh: env.Leases,
	})
	env.Workers, env.Presence, env.Settings, env.Definitions = h.view.Workers, h.view.Presence, h.view.Settings, h.view.Definitions
	h.ingress = ingress.New(ingress.Options{
		Conn: s.conn, Replier: env.Replier, Log: s.log, Tracer: env.Tracer, MaxPayload: s.maxPayload,
		User: s.user, ProbeInbox: env.Inbox + "." + replyKindOwner + ".", Definitions: env.Definitions,
		Leases: env.Leases,
	})
	env.Parser, env.Users, env.SummaryBytes = h.ingress, s.users, execution.SummaryBytes(o.MemoryLimit)
	h.reports = &admin.Reports{
		Instance: o.Instance, Version: o.Version, Log: s.log, Clock: env.Clock, Pool: env.Brokers, Depths: env.Depths,
		Limits: env.Limits, StallThreshold: o.StallThreshold, Host: h,
	}
	h.storage = limits.NewStorageMonitor(env.Limits, s.storageOptions())
	h.ledger = ledger.Options{
		Conn: s.ledgerConn, Owner: o.Instance,
		BodyCache: ledger.NewBodyCache(o.BodyCacheBytes), Reporter: h.loads, AcceptLoss: o.AcceptLoss, Gate: s.gate, Logger: s.log,
	}
	s.lifecycle.Add("brokers", env.Brokers.Close)
	return nil
}

func (s *Service) storageOptions() limits.StorageOptions {
	o := limits.StorageOptions{
		Measure: (&jslog.SpaceProbe{Conn: s.conn, Logger: s.log}).Measure, Stream: s.host.env.Leases.Storage,
		SetDurability: s.host.env.Builtin.SetDurability, Log: s.log,
	}
	if s.opts.Space != nil {
		o.Measure = func(context.Context) (wire.DiskSpace, error) { return s.opts.Space() }
	}
	if s.opts.ExternalSyncAlways {
		o.DeclaredSync = protocol.DurabilityFsync
	}
	return o
}

// loadConfig reads the mesh configuration and connects to its brokers. It fails if an active broker
// is unreachable.
func (s *Service) loadConfig(ctx context.Context) error {
	stored, err := brokerpool.AwaitConfig(ctx, s.conn)
	if err != nil {
		return err
	}
	if err := s.member.Refresh(ctx); err != nil { // the mesh may have been restored while this router waited for the registry
		return err
	}
	s.host.pause.Set(s.pause.IsPaused())
	env := s.host.env
	if env.JobNamespace, err = workers.LoadJobNamespace(ctx, s.conn, &stored.Config); err != nil {
		return err
	}
	return brokerpool.WithStartupRemedy(env.Brokers.Open(ctx, stored.Placement))
}

// loadHandoverTargets looks for the retry service before any shard opens. A shard that does not know the service delivers
// scheduled messages itself, and they would overtake those that the service holds.
func (s *Service) loadHandoverTargets(ctx context.Context) error {
	js, err := jetstream.New(s.conn)
	if err != nil {
		return err
	}
	return s.host.env.HandoverTargets.Load(ctx, js)
}

// acquireShards opens this router's share of the shards. They start dispatching once their workers
// are loaded from the registry.
func (s *Service) acquireShards(ctx context.Context) (err error) {
	s.mesh, err = mesh.NewService(s.conn, mesh.ServiceOptions{
		Name: serviceName, Instance: s.opts.Instance, Version: s.opts.Version, Logger: s.log, User: s.users.Get, CheckChange: s.host.pause.Err,
	})
	if err != nil {
		return err
	}
	s.lifecycle.Add("endpoints", s.mesh.Stop)
	h := s.host
	h.mesh = s.mesh
	if _, err := s.mesh.Raw("replies", h.env.Inbox+".>", "", h.routeReply); err != nil {
		return err
	}
	for name, subject := range h.env.WorkerInbox.Patterns() {
		if _, err := s.mesh.Raw(name, subject, "", h.routeWorkerReply); err != nil {
			return err
		}
	}
	if err := mesh.Handle(s.mesh, wire.OpReady, h.ready); err != nil {
		return err
	}
	if err := jslog.ServeStorage(s.mesh); err != nil {
		return err
	}
	// Subscribe first, because opening a shard prompts the other instances to publish their load.
	if _, err := s.mesh.Raw("load", wire.SubjectLoad, "", h.receiveLoad); err != nil {
		return err
	}
	s.lifecycle.Add("shards", h.stop)
	if err := h.env.Leases.Start(ctx); err != nil {
		return err
	}
	h.initSlots()
	return h.view.Subscribe(s.mesh)
}

// startBackground starts the goroutines that monitor the registry, workers, brokers and storage.
// They keep running while the shards drain.
func (s *Service) startBackground(ctx context.Context) error {
	js, err := jetstream.New(s.conn)
	if err != nil {
		return err
	}
	h := s.host
	h.storage.Prime(ctx)
	s.lifecycle.Go("monitors", h.view.Run, h.storage.Run, h.ingress.Run, h.env.Brokers.Run, h.reports.RunDepthRefresh, h.reports.RunChecks, s.pause.Defer(h.resume))
	s.lifecycle.Go("balancer", func(ctx context.Context) { // the lease on the first shard selects one router to balance the cluster
		cluster.NewInspector(s.conn).Balance(ctx, func() bool { return h.env.Leases.Holds(shardmap.Name(serviceName, 0)) }, s.log)
	})
	s.lifecycle.Go("load reports", func(ctx context.Context) { h.loads.Run(ctx, s.conn, s.log, h.publishLoad) })
	s.lifecycle.Go("discovery", func(ctx context.Context) {
		if h.env.HandoverTargets.Discover(ctx, js) {
			for sh := range h.owned {
				sh.Wake()
			}
		}
	})
	s.lifecycle.Add("publishes", func(context.Context) error { h.drain(); return nil })
	return nil
}

// serve subscribes to publishes and requests. It returns after NATS has registered the
// subscriptions.
func (s *Service) serve(ctx context.Context) error {
	for _, e := range s.host.ingress.PublicEndpoints() {
		sub, err := s.mesh.Raw(e.Name, e.Subject, mesh.QueueGroup, e.Handle)
		if err != nil {
			return err
		}
		s.lifecycle.Add(e.Name, sub.Drain) // after this subscription is drained at shutdown, the other routers receive the publishes
	}
	reports, coordinator := s.host.reports, &control.Coordinator{Conn: s.conn, ShardCount: s.host.ShardCount(), Gate: s.gate}
	err := errors.Join(
		mesh.Handle(s.mesh, wire.OpShardInfo, reports.ShardInfo),
		mesh.Handle(s.mesh, wire.OpPrepare, reports.Prepare),
		mesh.Handle(s.mesh, wire.OpBrokers, reports.ListBrokers),
		mesh.Handle(s.mesh, wire.OpQueues, reports.ListQueues),
		(&execution.API{Conn: s.conn, Leases: s.host.env.Leases, Local: s.host.executions, Pause: &s.host.pause, Gate: s.gate}).Serve(s.mesh),
		mesh.Endpoint(s.mesh, "history", wire.HistorySubject(serviceName), shardhost.NewHistorySearcher(s.conn, serviceName, s.host.ShardCount()).Find),
		mesh.Handle(s.mesh, wire.OpStats, reports.Stats),
		(&join.API{Conn: s.conn, Leases: s.host.env.Leases, Local: s.host.joins}).Serve(s.mesh),
		mesh.BroadcastEndpoint(s.mesh, "latencies", wire.SubjectLatencies, func(context.Context, protocol.Empty) (latency.Report, error) {
			report := s.host.env.Latencies.Report()
			report.ShardCoverage = s.host.env.Leases.Coverage()
			return report, nil
		}),
		coordinator.Serve(s.mesh),
		(&result.API{Conn: s.conn, Leases: s.host.env.Leases, Users: s.users, Local: s.host.finder, Cancel: coordinator.Cancel}).Serve(s.mesh),
	)
	if err != nil {
		return err
	}
	s.lifecycle.Add("successors", s.host.env.Leases.PrepareSuccessors)
	s.lifecycle.Add("deliveries", s.Drain)
	return s.mesh.Flush(ctx)
}
