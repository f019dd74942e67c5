package router

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/shardmap"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/protocol/subjectguard"
)

// workerCache is this router's copy of the registry's worker records. Each change event carries a
// whole record, and the higher revision wins. Events can be lost, so the cache also reads all
// records at startup, after a reconnect and every refreshInterval.
type Qworkers_Cache struct {
	svc        *Service
	loaded     atomic.Bool // a full refresh has completed
	refreshNow chan struct{}

	mu          sync.Mutex
	workers     map[string]*registration
	shards      map[*shardRef]bool // shards that receive updates
	tombstones  map[string]workerTombstone
	changeSeq   uint64 // counts changes, so that a refresh can detect records newer than its start
	refreshedAt int64  // start of the last completed refresh (Service.clock); 0 if there was none
}

// registration is the cached record of one worker.
type registration struct {
	worker    *Qworkers_Worker
	record    protocol.Worker
	byShard   map[int][]protocol.Subscription // the record's subscriptions by shard index
	jobs      []protocol.ServedFunction       // the record's functions that accept jobs
	changeSeq uint64
}

// workerTombstone records a deregistered worker, so that an older listing cannot restore it.
type workerTombstone struct {
	revision  uint64
	createdAt time.Time
}

const (
	workerTombstoneTTL = time.Minute // longer than any listing takes

	refreshInterval   = 10 * time.Second
	refreshRetryDelay = 250 * time.Millisecond
	readTimeout       = 5 * time.Second
)

func newWorkerCache(s *Service) *Qworkers_Cache {
	return &Qworkers_Cache{
		svc: s, refreshNow: make(chan struct{}, 1),
		workers: make(map[string]*registration), shards: make(map[*shardRef]bool), tombstones: make(map[string]workerTombstone),
	}
}

// run refreshes the cache periodically until ctx ends.
func (d *Qworkers_Cache) run(ctx context.Context) {
	for ctx.Err() == nil {
		wait := refreshInterval
		if err := d.refresh(ctx); err != nil {
			d.svc.log.Debug("failed to refresh workers from the registry", "error", err)
			wait = refreshRetryDelay
		}
		t := time.NewTimer(wait)
		select {
		case <-t.C:
		case <-d.refreshNow:
		case <-ctx.Done():
		}
		t.Stop()
	}
}

// refreshSoon triggers an immediate refresh.
func (d *Qworkers_Cache) refreshSoon() {
	select {
	case d.refreshNow <- struct{}{}:
	default:
	}
}

// refresh reads all worker records and removes the workers that are no longer listed.
func (d *Qworkers_Cache) refresh(ctx context.Context) error {
	now := d.svc.clock(time.Now())
	d.mu.Lock()
	startSeq := d.changeSeq
	d.mu.Unlock()
	listed := make(map[string]bool)
	after := ""
	for more := true; more; {
		page, err := d.fetchPage(ctx, after)
		if err != nil {
			return err
		}
		d.svc.applySettings(page.Settings)
		for _, w := range page.Workers {
			listed[w.ID] = true
			after = w.ID
			d.apply(w)
		}
		more = page.More && len(page.Workers) > 0
	}
	d.removeUnlisted(listed, startSeq)
	d.mu.Lock()
	d.refreshedAt = now
	maps.DeleteFunc(d.tombstones, func(_ string, e workerTombstone) bool { return time.Since(e.createdAt) > workerTombstoneTTL })
	d.mu.Unlock()
	if !d.loaded.Swap(true) {
		d.notifyLoaded()
	}
	return nil
}

func (d *Qworkers_Cache) fetchPage(ctx context.Context, after string) (protocol.WorkersPage, error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	return mesh.Request[protocol.WorkersPage](ctx, d.svc.conn, protocol.SubjectWorkers, protocol.WorkersRequest{After: after})
}

// removeUnlisted removes the workers that the registry did not list. It keeps workers that changed
// after startSeq or were seen recently, because a restarted registry may not know all workers yet.
func (d *Qworkers_Cache) removeUnlisted(listed map[string]bool, startSeq uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	cutoff := d.svc.clock(time.Now()) - Qworkers_Timeout
	for id, r := range d.workers {
		if !listed[id] && r.changeSeq <= startSeq && r.worker.LastSeen.Load() <= cutoff {
			removed := r.record
			removed.Removed = true
			d.applyLocked(removed)
		}
	}
}

// notifyLoaded notifies the shards that the first refresh has completed.
func (d *Qworkers_Cache) notifyLoaded() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for ref := range d.shards {
		ref.send(funcEvent((*shard).onWorkersLoaded))
	}
}

// handleWorkerChanged applies a worker event from the registry.
func (d *Qworkers_Cache) handleWorkerChanged(m *nats.Msg) {
	var e protocol.WorkerChanged
	if err := json.Unmarshal(m.Data, &e); err != nil || e.Worker.ID == "" {
		d.svc.log.Warn("failed to decode worker event", "error", err)
		return
	}
	d.svc.applySettings(e.Settings)
	d.apply(e.Worker)
}

// RefreshedSince reports whether a refresh that started after since has completed.
func (d *Qworkers_Cache) RefreshedSince(since int64) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.refreshedAt > since
}

// applyThen applies w and then runs f on the shard's goroutine. It returns false if the shard is
// not attached or has closed.
func (d *Qworkers_Cache) applyThen(ref *shardRef, w protocol.Worker, f func(sh *shard)) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if !d.shards[ref] {
		return false
	}
	d.applyIfNewerLocked(w)
	return ref.send(funcEvent(f))
}

// apply stores w unless a newer record is cached.
func (d *Qworkers_Cache) apply(w protocol.Worker) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.applyIfNewerLocked(w)
}

// hasValidSubjects reports whether w names only delivery subjects. Worker records also
// arrive as events, which a client other than the registry could publish.
func hasValidSubjects(w *protocol.Worker) bool {
	invalid := func(subject string) bool { return subject != "" && !subjectguard.ValidDelivery(subject) }
	return !invalid(w.Frames) &&
		!slices.ContainsFunc(w.Subscriptions, func(s protocol.Subscription) bool { return invalid(s.Deliver) }) &&
		!slices.ContainsFunc(w.Functions, func(f protocol.ServedFunction) bool { return invalid(f.Deliver) })
}

func (d *Qworkers_Cache) applyIfNewerLocked(w protocol.Worker) {
	if !hasValidSubjects(&w) {
		d.svc.log.Warn("ignored a worker record with an invalid delivery subject", "worker", w.Name)
		return
	}
	if e, removed := d.tombstones[w.ID]; removed && w.KVRevision <= e.revision {
		return
	}
	if w.Removed {
		d.tombstones[w.ID] = workerTombstone{revision: w.KVRevision, createdAt: time.Now()}
	}
	if r := d.workers[w.ID]; r != nil && (w.KVRevision < r.record.KVRevision || w.KVRevision == r.record.KVRevision && !w.Removed) {
		r.changeSeq = d.nextChangeSeq(r.changeSeq, w.KVRevision == r.record.KVRevision)
		return
	}
	d.applyLocked(w)
}

// nextChangeSeq returns a new change sequence if confirmed is set, and current otherwise.
func (d *Qworkers_Cache) nextChangeSeq(current uint64, confirmed bool) uint64 {
	if !confirmed {
		return current
	}
	d.changeSeq++
	return d.changeSeq
}

func (d *Qworkers_Cache) applyLocked(w protocol.Worker) {
	d.changeSeq++
	r := d.workers[w.ID]
	if r == nil {
		if w.Removed {
			return
		}
		r = &registration{worker: &Qworkers_Worker{ID: w.ID, Name: w.Name, LedgerRef: ledger.Worker{ID: w.ID, Name: w.Name}}}
		r.worker.LastSeen.Store(d.svc.clock(time.Now()))
		d.workers[w.ID] = r
	}
	previous, previousJobs := r.byShard, r.jobWorker()
	r.record, r.byShard, r.jobs, r.changeSeq = w, d.groupByShard(w), jobFunctions(&w), d.changeSeq
	if w.Removed {
		delete(d.workers, w.ID)
		d.svc.presence.markDeregistered(r.worker)
	}
	for ref := range d.shards {
		d.sendSubscriptions(ref, r, previous)
		d.sendJobFunctions(ref, r, &previousJobs)
	}
}

// jobWorker returns the part of the record that concerns jobs.
func (r *registration) jobWorker() Qworkers_JobWorker {
	return Qworkers_JobWorker{Worker: r.worker, Namespace: cmp.Or(r.record.Namespace, protocol.DefaultNamespace), FrameSubject: r.record.Frames, Functions: r.jobs}
}

// sendJobFunctions sends a shard the worker's job functions if they differ from previous.
func (d *Qworkers_Cache) sendJobFunctions(ref *shardRef, r *registration, previous *Qworkers_JobWorker) {
	now := r.jobWorker()
	if previous != nil && previous.FrameSubject == now.FrameSubject && slices.Equal(previous.Functions, now.Functions) || previous == nil && len(now.Functions) == 0 {
		return
	}
	ref.send(funcEvent(func(sh *shard) { sh.syncJobWorker(now) }))
}

// groupByShard groups a worker's subscriptions by the shard index of their queues.
func (d *Qworkers_Cache) groupByShard(w protocol.Worker) map[int][]protocol.Subscription {
	if w.Removed {
		return nil
	}
	n := len(d.svc.shardRefs())
	byShard := make(map[int][]protocol.Subscription)
	for _, sub := range w.Subscriptions {
		i := shardmap.Index(sub.Queue, n)
		byShard[i] = append(byShard[i], sub)
	}
	return byShard
}

// sendSubscriptions sends a shard the worker's subscriptions in it, if there are any or were any
// before.
func (d *Qworkers_Cache) sendSubscriptions(ref *shardRef, r *registration, previous map[int][]protocol.Subscription) {
	subs := r.byShard[ref.index]
	if len(subs) == 0 && len(previous[ref.index]) == 0 {
		return
	}
	w, frames := r.worker, r.record.Frames
	ref.send(funcEvent(func(sh *shard) { sh.syncConsumers(w, frames, subs) }))
}

// attach sends a shard all cached workers and registers it for updates.
func (d *Qworkers_Cache) attach(ref *shardRef) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.shards[ref] = true
	for _, r := range d.workers {
		d.sendSubscriptions(ref, r, nil)
		d.sendJobFunctions(ref, r, nil)
	}
	if d.loaded.Load() {
		ref.send(funcEvent((*shard).onWorkersLoaded))
	}
}

func (d *Qworkers_Cache) detach(ref *shardRef) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.shards, ref)
}

// worker returns the worker with the given id, or nil.
func (d *Qworkers_Cache) Worker(id string) *Qworkers_Worker {
	d.mu.Lock()
	defer d.mu.Unlock()
	if r := d.workers[id]; r != nil {
		return r.worker
	}
	return nil
}

// all returns all cached workers.
func (d *Qworkers_Cache) All() []*Qworkers_Worker {
	d.mu.Lock()
	defer d.mu.Unlock()
	ws := make([]*Qworkers_Worker, 0, len(d.workers))
	for _, r := range d.workers {
		ws = append(ws, r.worker)
	}
	return ws
}

// syncConsumers replaces w's consumers in the shard with those in subs.
func (sh *shard) syncConsumers(w *Qworkers_Worker, frames string, subs []protocol.Subscription) {
	previous := sh.consumers[w]
	now := make(map[string]*consumer, len(subs))
	for _, sub := range subs {
		c := previous[sub.ID]
		if c == nil || c.Queue != sub.Queue {
			c = newConsumer(sh.getOrCreateQueue(sub.Queue), w, sub)
		} else {
			c.update(sub)
			c.resetBackoff()
		}
		c.frameSubject = frames
		now[sub.ID] = c
		c.queue.adoptOptions(sub.QueueOptions)
		c.queue.attach(c)
		c.queue.updateDemand()
		sh.onConsumerAttached(c.queue)
		sh.markDispatchable(c.queue)
	}
	for id, c := range previous {
		if now[id] != c {
			c.queue.detach(c)
			c.queue.updateDemand()
			sh.onConsumerDetached(c.queue)
		}
	}
	if len(now) == 0 {
		delete(sh.consumers, w)
		return
	}
	sh.consumers[w] = now
}
