// Package workers tracks the registered workers: their records, liveness and queue options, and the
// ids of their observers (durable topic subscribers).
//
// Worker records are stored in the KV bucket, so they survive restarts and are shared by all
// registries. Each registry tracks liveness separately, in memory, from the workers' keepalives.
package workers

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/liveness"
	"github.com/waybill-mq/waybill/internal/security/users"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/registry/internal/fanout"
	"github.com/waybill-mq/waybill/services/registry/internal/kv"
	"github.com/waybill-mq/waybill/services/registry/internal/meshconfig"
)

// registerTimeout and deregisterTimeout limit the wait for the routers to confirm a change. Routers
// that miss it detect the change later.
const (
	registerTimeout   = 8 * time.Second
	deregisterTimeout = 2 * time.Second
)

// Options configures a Directory. All fields are required.
type Options struct {
	Conn   *nats.Conn
	Bucket *kv.Bucket
	Shards *fanout.Client
	Config *meshconfig.Manager
	Users  *users.Store
	Gate   *format.Gate
	Logger *slog.Logger
	// Applications applies the workers' declarations.
	Applications Applications
	// KeepaliveTimeout is the time without keepalives after which a worker is removed.
	KeepaliveTimeout time.Duration
}

// Directory registers, lists and expires workers. It is safe for concurrent use.
type Directory struct {
	nc     *nats.Conn
	store  *store
	shards *fanout.Client
	config *meshconfig.Manager
	users  *users.Store
	log    *slog.Logger

	applications Applications

	cache     *workerCache
	cursor    *kv.Cursor // position of the watch that fills the cache
	presence  *presence
	relay     *liveness.Relay
	confirmed confirmedRevisions
	ids       *observerIDs
	limits    *registrationLimits
	claims    *observerClaims
	routes    *routeClaims
	feed      *feed
	watching  atomic.Bool // true while the cache is in sync with the bucket

	ctx context.Context // context of the background goroutines
	wg  sync.WaitGroup  // tracks the background goroutines
}

// New returns a directory that is ready to start.
func New(o Options) *Directory {
	d := &Directory{
		nc: o.Conn, store: &store{bucket: o.Bucket}, shards: o.Shards, config: o.Config, users: o.Users, log: o.Logger,
		cache: newWorkerCache(), cursor: o.Bucket.NewCursor(workerKey + ">"), presence: newPresence(o.KeepaliveTimeout),
		confirmed: confirmedRevisions{revisions: map[string]uint64{}},
	}
	d.feed = &feed{
		nc: o.Conn, store: d.store, cache: d.cache, gate: o.Gate, log: o.Logger, turnTimeout: turnTimeout,
		changes: make(chan change, maxPendingChanges), auditDue: make(chan struct{}, 1),
	}
	d.applications, d.cache.applications = o.Applications, o.Applications
	d.relay = liveness.NewRelay(o.Conn, d.handleKeepalive)
	d.limits = &registrationLimits{cache: d.cache, pending: map[*clientwire.RegisterRequest]struct{}{}}
	d.claims = &observerClaims{bucket: o.Bucket, inUse: d.subscriberQueuesInUse}
	d.routes = &routeClaims{bucket: o.Bucket, byUser: map[string]*claimedRoutes{}}
	d.ids = &observerIDs{
		nc: d.nc, store: d.store, presence: d.presence, config: d.config, log: d.log,
		evict: func(ctx context.Context, doc *workerDoc) error {
			_, err := d.removeWorker(ctx, doc, 0)
			return err
		},
	}
	return d
}

// Start starts watching the bucket, expiring workers and publishing change events until ctx ends.
// The returned channel is closed once all records have been read. The directory must not handle
// requests before then.
func (d *Directory) Start(ctx context.Context) <-chan struct{} {
	d.ctx = ctx
	d.presence.Restart()
	read := make(chan struct{})
	d.wg.Go(func() { d.watch(ctx, sync.OnceFunc(func() { close(read) })) })
	d.wg.Go(func() { d.watchUsers(ctx) })
	d.wg.Go(func() { d.relay.Run(ctx) })
	d.wg.Go(func() { d.expire(ctx) })
	d.wg.Go(func() { d.feed.run(ctx) })
	d.wg.Go(func() { d.feed.runAudits(ctx) })
	return read
}

// Wait waits for the background goroutines to exit after the context of Start has ended.
func (d *Directory) Wait() { d.wg.Wait() }

// InSync reports whether the watch that keeps the cached worker records up to date is working.
func (d *Directory) InSync() bool { return d.watching.Load() }

// synced returns the cache once it includes every change that any registry has confirmed, or UNAVAILABLE.
func (d *Directory) synced(ctx context.Context) (*workerCache, error) {
	cached := d.cache.revisions()
	exists, err := d.cursor.CatchUp(ctx)
	for id, revision := range cached {
		if err != nil || exists[workerKey+id] {
			continue
		}
		// A lagging replica can list the keys during an election, so the leader confirms the removal.
		var doc *workerDoc
		if doc, err = d.store.worker(ctx, id); err == nil && doc == nil {
			d.drop(id, revision)
		}
	}
	return d.cache, err
}

// Size returns the numbers of registered workers, subscriptions and functions.
func (d *Directory) Size() (workers, subscriptions, functions int) { return d.cache.size() }

// Workers returns the registered workers, ordered by id. Callers must not modify the slices inside
// the returned workers.
func (d *Directory) Workers(ctx context.Context) ([]wire.Worker, error) {
	cache, err := d.synced(ctx)
	docs := cache.all()
	all := make([]wire.Worker, len(docs))
	for i, doc := range docs {
		all[i] = doc.Worker
	}
	return all, err
}

// Subscriptions returns the subscriptions of all workers, ordered by queue and id.
func (d *Directory) Subscriptions(ctx context.Context) (all []wire.Subscription, err error) {
	infos, err := d.subscriptionsOf(ctx, "", "")
	for _, info := range infos {
		all = append(all, *info.Subscription)
	}
	return all, err
}
