package workers

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/subjectguard"
)

// Cache is this router's copy of the registry's worker records. Each change event carries a
// whole record, and the higher revision wins. Events can be lost, so the cache also compares itself
// with the registry at startup, after a reconnect and every refreshInterval.
//
// A shard's new owner must ask every worker for its running deliveries. If the cache may have missed a worker, a newly
// attached shard is therefore told that the workers are loaded only after the next refresh.
type Cache struct {
	opts      *Options
	settings  *Settings
	presence  *Presence
	refresher refresher

	mu          sync.Mutex
	workers     map[string]*registration
	shards      map[int]Shard // by index; the shards that receive updates
	waiting     map[int]Shard // those that have not been told that the workers are loaded
	tombstones  map[string]workerTombstone
	gaps        uint64 // the number of times that the cache may have missed events
	isComplete  bool   // a refresh that started after the last gap has completed
	changeSeq   uint64 // counts changes, so that a refresh can detect records newer than its start
	refreshedAt int64  // start of the last completed refresh (clock.Clock); 0 if there was none
}

// workerTombstoneTTL is how long a deregistered worker is remembered. It exceeds the time that
// reading all workers from the registry takes.
const workerTombstoneTTL = time.Minute

// firstPageSize is the number of records that a refresh reads even if nothing has changed.
const firstPageSize = 16

// registration is the cached record of one worker.
type registration struct {
	worker    *Worker
	record    wire.Worker
	byShard   map[int][]wire.Subscription  // the record's subscriptions by shard index
	jobs      []clientwire.ServedFunction  // the record's functions that accept jobs
	routes    map[string]RouteSubscription // the record's subscriptions to all executions, by id
	changeSeq uint64
}

// workerTombstone records a deregistered worker, so that an older listing cannot restore it.
type workerTombstone struct {
	revision  uint64
	createdAt time.Time
}

// refresh brings the cache up to date with the registry.
func (c *Cache) refresh(ctx context.Context) error {
	now := c.opts.Clock.Now()
	c.mu.Lock()
	startSeq, startGaps := c.changeSeq, c.gaps
	c.mu.Unlock()
	if err := c.readWorkers(ctx, startSeq); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.refreshedAt, c.isComplete = now, c.gaps == startGaps
	maps.DeleteFunc(c.tombstones, func(_ string, e workerTombstone) bool { return time.Since(e.createdAt) > workerTombstoneTTL })
	c.notifyWaitingLocked()
	return nil
}

// readWorkers reads all worker records and removes the workers that are no longer listed. It stops as soon as the
// cache matches the registry's digest, which is usually after a short first page.
func (c *Cache) readWorkers(ctx context.Context, startSeq uint64) error {
	listed := make(map[string]bool)
	request := wire.WorkersRequest{Limit: firstPageSize}
	for more := true; more; {
		page, err := c.fetchPage(ctx, request)
		if err != nil {
			return err
		}
		c.settings.Apply(page.Settings)
		for _, w := range page.Workers {
			listed[w.ID] = true
			request = wire.WorkersRequest{After: w.ID}
			c.apply(w)
		}
		if page.Digest == c.digest() {
			return nil
		}
		more = page.More && len(page.Workers) > 0
	}
	c.removeUnlisted(listed, startSeq)
	return nil
}

func (c *Cache) digest() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	var digest wire.WorkersDigest
	for _, r := range c.workers {
		digest.Add(&r.record)
	}
	return digest.String()
}

func (c *Cache) fetchPage(ctx context.Context, request wire.WorkersRequest) (wire.WorkersPage, error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	return mesh.Call(ctx, c.opts.Conn, wire.OpWorkers, request)
}

// removeUnlisted removes the workers that the registry did not list. It keeps workers that changed
// after startSeq or were seen recently, because a restarted registry may not know all workers yet.
func (c *Cache) removeUnlisted(listed map[string]bool, startSeq uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.opts.Clock.Now()
	for id, r := range c.workers {
		if !listed[id] && r.changeSeq <= startSeq && r.worker.LastSeen.Load() <= now-r.worker.LivenessTimeout() {
			removed := r.record
			removed.Removed = true
			c.applyLocked(removed)
		}
	}
}

// notifyWaitingLocked tells the waiting shards that the workers are loaded, if the cache is complete.
func (c *Cache) notifyWaitingLocked() {
	if !c.isComplete {
		return
	}
	for _, shard := range c.waiting {
		shard.RegistryLoaded()
	}
	clear(c.waiting)
}

// recordGap records that the cache may have missed events, and triggers a refresh.
func (c *Cache) recordGap() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.recordGapLocked()
}

func (c *Cache) recordGapLocked() {
	c.gaps++
	c.isComplete = false
	c.refresher.trigger()
}

// handleWorkerChanged applies a worker event from the registry.
func (c *Cache) handleWorkerChanged(m *nats.Msg) {
	var e wire.WorkerChanged
	if err := json.Unmarshal(m.Data, &e); err != nil || e.Worker.ID == "" {
		c.opts.Log.Warn("failed to decode worker event", "error", err)
		return
	}
	c.settings.Apply(e.Settings)
	c.apply(e.Worker)
}

// RefreshedSince reports whether a refresh that started after since has completed.
func (c *Cache) RefreshedSince(since int64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.refreshedAt > since
}

// apply stores w unless a newer record is cached.
func (c *Cache) apply(w wire.Worker) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.applyIfNewerLocked(w)
}

// hasValidSubjects reports whether w names only delivery subjects. Worker records also
// arrive as events, which a client other than the registry could publish.
func hasValidSubjects(w *wire.Worker) bool {
	invalid := func(subject string) bool { return subject != "" && !subjectguard.ValidDelivery(subject) }
	return !invalid(w.Frames) &&
		!slices.ContainsFunc(w.Subscriptions, func(s wire.Subscription) bool { return invalid(s.Deliver) }) &&
		!slices.ContainsFunc(w.Functions, func(f clientwire.ServedFunction) bool { return invalid(f.Deliver) })
}

func (c *Cache) applyIfNewerLocked(w wire.Worker) {
	if !hasValidSubjects(&w) {
		c.opts.Log.Warn("ignored a worker record with an invalid delivery subject", "worker", w.Name)
		return
	}
	if e, removed := c.tombstones[w.ID]; removed && w.KVRevision <= e.revision {
		return
	}
	if w.Removed {
		c.tombstones[w.ID] = workerTombstone{revision: w.KVRevision, createdAt: time.Now()}
	}
	if r := c.workers[w.ID]; r != nil && (w.KVRevision < r.record.KVRevision || w.KVRevision == r.record.KVRevision && !w.Removed) {
		if w.KVRevision == r.record.KVRevision { // the registry has confirmed the record
			c.changeSeq++
			r.changeSeq = c.changeSeq
		}
		return
	}
	c.applyLocked(w)
}

func (c *Cache) applyLocked(w wire.Worker) {
	c.changeSeq++
	r := c.workers[w.ID]
	if r == nil {
		if w.Removed {
			return
		}
		r = &registration{worker: &Worker{ID: w.ID, Name: w.Name, LedgerRef: ledger.Worker{ID: w.ID, Name: w.Name}}}
		r.worker.LastSeen.Store(c.opts.Clock.Now())
		c.workers[w.ID] = r
	}
	r.worker.liveness.Store(int64(w.LivenessTimeout()))
	if !w.Restrictions.IsZero() {
		r.worker.User.Store(&wire.User{Name: w.User, Restrictions: w.Restrictions})
	}
	r.worker.Concurrency.Store(int32(w.Concurrency))
	if w.HasApplication {
		r.worker.ReportsStarts.Store(true)
	}
	r.worker.WindowBytes.Store(int64(w.InFlightMiB) << 20)
	if w.Removed {
		delete(c.workers, w.ID)
		c.presence.markDeregistered(r.worker)
		w.Subscriptions, w.Functions, w.WithdrewJobs = nil, nil, false
	}
	r.worker.TimeoutGrace.Store(timeoutGrace(&w))
	previous, previousJobs, previousRoutes := r.byShard, r.jobWorker(), r.routes
	r.routes = routeSubscriptions(&w, previousRoutes)
	r.record, r.byShard, r.jobs, r.changeSeq = w, c.groupByShard(w), jobFunctions(&w), c.changeSeq
	for index, shard := range c.shards {
		sendSubscriptions(index, shard, r, previous)
		sendJobFunctions(shard, r, &previousJobs)
		sendRoutes(shard, r, previousRoutes)
	}
}

// jobWorker returns the part of the record that concerns jobs.
func (r *registration) jobWorker() JobWorker {
	return JobWorker{
		Worker: r.worker, Namespace: cmp.Or(r.record.Namespace, protocol.DefaultNamespace), FrameSubject: r.record.Frames, Functions: r.jobs,
		Restrictions: r.record.Restrictions, WithdrewJobs: r.record.WithdrewJobs,
	}
}

// sendJobFunctions sends a shard the worker's job functions if they differ from previous.
func sendJobFunctions(shard Shard, r *registration, previous *JobWorker) {
	now := r.jobWorker()
	unchanged := previous != nil && previous.FrameSubject == now.FrameSubject && slices.Equal(previous.Functions, now.Functions) &&
		previous.SameQueues(&now) && previous.WithdrewJobs == now.WithdrewJobs
	if unchanged || previous == nil && !now.MayRunJobs() {
		return
	}
	shard.SyncJobWorker(now)
}

// groupByShard groups a worker's subscriptions by the shard index of their queues.
func (c *Cache) groupByShard(w wire.Worker) map[int][]wire.Subscription {
	n := c.opts.ShardCount()
	byShard := make(map[int][]wire.Subscription)
	for _, sub := range w.Subscriptions {
		if sub.Execution == scope.AllExecutions {
			continue // see sendRoutes
		}
		i := shardmap.Index(sub.Queue, n)
		byShard[i] = append(byShard[i], sub)
	}
	return byShard
}

// sendSubscriptions sends a shard the worker's subscriptions in it, if there are any or were any
// before.
func sendSubscriptions(index int, shard Shard, r *registration, previous map[int][]wire.Subscription) {
	subs := r.byShard[index]
	if len(subs) == 0 && len(previous[index]) == 0 {
		return
	}
	shard.SyncConsumers(r.worker, r.record.Frames, subs)
}

// attach sends a shard all cached workers and registers it for updates.
func (c *Cache) attach(index int, shard Shard) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.shards) == 0 {
		c.recordGapLocked() // the router may have been partitioned together with its NATS server, without a reconnect
	}
	c.shards[index], c.waiting[index] = shard, shard
	for _, r := range c.workers {
		sendSubscriptions(index, shard, r, nil)
		sendJobFunctions(shard, r, nil)
		sendRoutes(shard, r, nil)
	}
	c.notifyWaitingLocked()
}

// Worker returns the worker with the given id, or nil.
func (c *Cache) Worker(id string) *Worker {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r := c.workers[id]; r != nil {
		return r.worker
	}
	return nil
}

// All returns all cached workers.
func (c *Cache) All() []*Worker {
	c.mu.Lock()
	defer c.mu.Unlock()
	ws := make([]*Worker, 0, len(c.workers))
	for _, r := range c.workers {
		ws = append(ws, r.worker)
	}
	return ws
}

// Loaded reports whether a refresh has completed and no shard waits for another.
func (c *Cache) Loaded() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.refreshedAt > 0 && len(c.waiting) == 0
}

// Sync applies a record that the registry sent directly to a shard. It returns false if that shard
// is not attached. Otherwise the shard has been sent the record when Sync returns.
func (c *Cache) Sync(index int, changed *wire.WorkerChanged) bool {
	c.settings.Apply(changed.Settings)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.shards[index] == nil {
		return false
	}
	c.applyIfNewerLocked(changed.Worker)
	return true
}

func (c *Cache) detach(index int, shard Shard) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.shards[index] == shard {
		delete(c.shards, index)
		delete(c.waiting, index)
	}
}

// attached returns the shards that receive updates.
func (c *Cache) attached() []Shard {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Collect(maps.Values(c.shards))
}

// OfApplication returns the id of a worker of an application that has been seen after the given time, or "".
func (c *Cache) OfApplication(name string, after int64) (id string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range c.workers {
		if r.record.HasApplication && r.record.Namespace == name && r.worker.LastSeen.Load() > after {
			id = max(id, r.worker.ID)
		}
	}
	return id
}
