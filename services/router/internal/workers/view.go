// Package workers caches the registry's workers, queue definitions and settings, and detects lost
// workers.
package workers

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/liveness"
	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

const (
	refreshInterval   = 10 * time.Second
	refreshRetryDelay = 250 * time.Millisecond
	readTimeout       = 5 * time.Second
)

// Shard receives the updates that concern one shard. Its methods are called with locks held, so
// they must only enqueue the update.
type Shard interface {
	// SyncConsumers replaces w's subscriptions in the shard.
	SyncConsumers(w *Worker, frameSubject string, subs []wire.Subscription)
	// SyncJobWorker replaces the functions for which a worker receives jobs.
	SyncJobWorker(w JobWorker)
	// SyncRouteWorker replaces a worker's subscriptions to all executions.
	SyncRouteWorker(w RouteWorker)
	// RegistryLoaded reports that the shard has received all registered workers and all definitions.
	RegistryLoaded()
	// WorkerLost reports that w was lost while it had deliveries in flight.
	WorkerLost(w *Worker)
	// WorkerReconnected reports that w, or this router, has reconnected while w had deliveries in flight.
	WorkerReconnected(w *Worker)
	// ApplyDefinition replaces a job queue's definition. d is nil if the queue was removed.
	ApplyDefinition(name string, d *protocol.QueueOptions)
	// ApplyDeclarations replaces the stages and fences. It must not modify all. It follows the calls of
	// ApplyDefinition for the same configuration revision.
	ApplyDeclarations(all *wire.DefinitionsPage)
	// SettingsChanged reports that Settings.Current has changed.
	SettingsChanged()
}

// Options configures a View. All fields are required.
type Options struct {
	Conn  *nats.Conn
	Log   *slog.Logger
	Clock clock.Clock
	// Instance is the name of this router.
	Instance string
	// Inbox receives the replies to probes. The caller must pass them to Presence.HandleProbeReply.
	Inbox Inbox
	// ShardCount returns the number of router shards in the mesh.
	ShardCount func() int
	// OnSettings is called after the settings have changed.
	OnSettings func()
	Mesh       Mesh
}

// Mesh reports the conditions under which workers may be moving to other NATS nodes. lease.Manager implements it.
type Mesh interface {
	// HasOutage reports whether the leases of this router have run out, or were last renewed more than limit ago.
	HasOutage(limit time.Duration) bool
	// Disrupted reports whether a part of the mesh has just become unreachable.
	Disrupted() bool
}

// View is a router's view of the registry. It is safe for concurrent use.
type View struct {
	Settings    *Settings
	Workers     *Cache
	Presence    *Presence
	Definitions *Definitions

	opts       *Options
	keepalives *liveness.Relay
}

// NewView returns an empty view. Call Subscribe and Run to keep it up to date.
func NewView(o Options) *View {
	v := &View{opts: &o}
	v.Settings = NewSettings(func() {
		o.OnSettings()
		for _, shard := range v.Workers.attached() {
			shard.SettingsChanged()
		}
	})
	v.Workers = &Cache{
		opts: &o, settings: v.Settings, refresher: newRefresher(),
		workers: make(map[string]*registration), tombstones: make(map[string]workerTombstone),
		shards: make(map[int]Shard), waiting: make(map[int]Shard),
	}
	v.Presence = newPresence(&o, v.Workers)
	v.keepalives = liveness.NewRelay(o.Conn, v.Presence.handleKeepalive)
	v.Workers.presence = v.Presence
	v.Definitions = &Definitions{
		opts: &o, refresher: newRefresher(), loaded: make(chan struct{}),
		queues: make(map[string]definition), shards: make(map[int]Shard),
		sent: make(map[Shard]uint64), refreshed: make(chan struct{}),
	}
	return v
}

// Attach sends a shard the cached definitions and workers, and registers it for updates.
func (v *View) Attach(index int, shard Shard) {
	v.Definitions.attach(index, shard)
	v.Workers.attach(index, shard)
}

// Detach stops the updates to a shard. It does nothing if a different Shard has since been attached
// at index.
func (v *View) Detach(index int, shard Shard) {
	v.Definitions.detach(index, shard)
	v.Workers.detach(index, shard)
}

// Subscribe subscribes to keepalives, registry events, and other routers' announcements on
// SubjectSuspect.
func (v *View) Subscribe(service *mesh.Service) error {
	for _, sub := range []struct {
		name, subject string
		handle        nats.MsgHandler
	}{
		{"workers", wire.SubjectWorkerChanged, v.Workers.handleWorkerChanged},
		{"settings", wire.SubjectSettingsChanged, v.Workers.handleSettingsChanged},
		{"config", wire.SubjectConfigChanged, v.Definitions.handleConfigChanged},
		{"suspects", SubjectSuspect, v.Workers.handleSuspect},
	} {
		if _, err := service.Raw(sub.name, sub.subject, "", sub.handle); err != nil {
			return err
		}
	}
	return v.keepalives.Subscribe(service, "routers")
}

// Run refreshes the caches and checks the workers until ctx ends. After a reconnect it resets the
// workers' timeouts and refreshes immediately, because events may have been lost.
func (v *View) Run(ctx context.Context) {
	reconnects := v.opts.Conn.StatusChanged(nats.CONNECTED)
	var tasks sync.WaitGroup
	defer tasks.Wait()
	tasks.Go(func() { v.Workers.refresher.run(ctx, v.opts.Log.With("cache", "workers"), v.refreshWorkers) })
	tasks.Go(func() {
		v.Definitions.refresher.run(ctx, v.opts.Log.With("cache", "definitions"), v.Definitions.refresh)
	})
	tasks.Go(func() { v.keepalives.Run(ctx) })
	tasks.Go(func() { v.Presence.run(ctx) })
	for {
		select {
		case <-reconnects:
			v.Presence.resetTimeouts()
			for _, w := range v.Workers.All() {
				v.Presence.reportReconnect(w)
			}
			v.Workers.recordGap()
			v.Definitions.refresher.trigger()
		case <-ctx.Done():
			return
		}
	}
}

// refreshWorkers waits for the first load of the definitions and then reads the workers. The worker cache calls
// Shard.RegistryLoaded, which requires the definitions to be loaded.
func (v *View) refreshWorkers(ctx context.Context) error {
	select {
	case <-v.Definitions.loaded:
		return v.Workers.refresh(ctx)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// refresher schedules the refreshes of a cache.
type refresher struct{ triggered chan struct{} }

func newRefresher() refresher { return refresher{make(chan struct{}, 1)} }

// trigger starts a refresh as soon as the running one, if any, has ended.
func (r refresher) trigger() {
	select {
	case r.triggered <- struct{}{}:
	default:
	}
}

// run calls refresh periodically until ctx ends.
func (r refresher) run(ctx context.Context, log *slog.Logger, refresh func(context.Context) error) {
	for ctx.Err() == nil {
		wait := refreshInterval
		if err := refresh(ctx); err != nil {
			log.Debug("failed to refresh from the registry", "error", err)
			wait = refreshRetryDelay
		}
		select {
		case <-time.After(wait):
		case <-r.triggered:
		case <-ctx.Done():
		}
	}
}
