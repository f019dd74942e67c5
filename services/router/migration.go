package router

import (
	"slices"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/publish"
)

// A queue can migrate to another broker at any time, and more than once. New publishes then go to
// the new broker, while existing messages are delivered from the broker that stores them. A FIFO
// queue drains its brokers in order; see segments.

const (
	// unbindDelay is how long a migrated queue stays bound on its previous broker, so that
	// publishes in transit are still routed.
	unbindDelay = int64(10 * time.Second)
	// maxDetachWait is how long a shard waits for the unsettled messages of a broker that it is
	// detaching.
	maxDetachWait = int64(time.Minute)
)

// migrations holds a shard's pending work for migrated queues.
type migrations struct {
	draining       map[*queue]bool         // FIFO queues with an undrained earlier segment; true while a check runs
	pendingUnbinds map[pendingUnbind]int64 // due time (clock.Clock)
	detaching      bool                    // at least one broker is being detached
	retired        []string                // ids of retired brokers whose metadata must be deleted
	nextCheck      int64                   // clock.Clock

	// uncommitted counts segment metadata entries that are being committed. Publishes wait in
	// heldPublishes meanwhile, because a crash would otherwise lose the order of the segments.
	uncommitted   int
	heldPublishes []*publication
}

// pendingUnbind is a queue that must be unbound from its topic on a previous broker.
type pendingUnbind struct {
	queue  *queue
	remote *shardRemote
}

// applyPlacement moves the shard's queues to the brokers that p specifies. It ignores p unless it
// is newer than the current placement.
func (sh *shard) applyPlacement(p *brokerpool.Placement) {
	if p.Sequence <= sh.placement.Sequence {
		return
	}
	sh.migrations.recordRetired(sh.placement, p)
	sh.placement = p
	for _, r := range sh.remotes {
		r.detaching = !slices.Contains(p.Connected, r.Broker)
		switch {
		case !r.detaching:
			r.detachDeadline = 0
		case r.detachDeadline == 0:
			r.detachDeadline = sh.now + maxDetachWait
		}
		sh.migrations.detaching = sh.migrations.detaching || r.detaching
	}
	sh.attachRemotes()
	for _, q := range sh.queues {
		sh.placeQueue(q)
	}
	sh.cleanUpRetiredBrokers()
}

// placeQueue directs q's publishes to the broker that the current placement specifies.
func (sh *shard) placeQueue(q *queue) {
	if to := sh.storeFor(q); to != q.store {
		sh.migrateQueue(q, to)
	}
	sh.refreshSegments(q)
	q.dropInheritedFIFO()
	sh.scheduleUnbinds(q)
	if len(q.consumers) > 0 || q.jobs != nil {
		q.updateDemand()
	}
}

func (sh *shard) migrateQueue(q *queue, to broker.Store) {
	if q.mayBeFIFO() {
		sh.startSegment(q, to)
	}
	q.store = to
	q.refreshDefaults() // the new broker may have different defaults
	if q.binding != nil && !q.binding.Ended && !sh.leaveTopicIfUnconsumed(q) {
		sh.bindRemote(q)
		sh.restartRetention(q)
	}
}

// remoteForStore returns the remote broker that s belongs to, or nil for builtin.
func (sh *shard) remoteForStore(s broker.Store) *shardRemote {
	for _, r := range sh.remotes {
		if broker.Store(r.store) == s {
			return r
		}
	}
	return nil
}

// isPreviousBroker reports whether r has q but is not q's current broker.
func (sh *shard) isPreviousBroker(q *queue, r *shardRemote) bool {
	if broker.Store(r.store) == q.store || !r.store.HasQueue(q.name) {
		return false
	}
	at := sh.remoteForStore(q.store)
	return at == nil || at.ID != r.ID
}

// restartRetention restarts the retention period of a queue without consumers, using the retention
// of its current broker.
func (sh *shard) restartRetention(q *queue) {
	if q.binding.DetachedAt.IsZero() {
		return
	}
	delete(sh.bindings.retained, q)
	q.binding.Until = time.Time{}
	if period, limited := q.retention().Duration(); limited {
		q.binding.Until = time.Unix(0, sh.wall).UTC().Add(period)
		sh.bindings.retain(q)
	}
	sh.persistBinding(q)
}

// scheduleUnbinds schedules the removal of q's topic binding from its previous brokers.
func (sh *shard) scheduleUnbinds(q *queue) {
	if q.binding == nil || q.topic == "" {
		return
	}
	for _, r := range sh.remotes {
		u := pendingUnbind{q, r}
		if _, known := sh.migrations.pendingUnbinds[u]; known || !sh.isPreviousBroker(q, r) {
			continue
		}
		if sh.migrations.pendingUnbinds == nil {
			sh.migrations.pendingUnbinds = make(map[pendingUnbind]int64)
		}
		sh.migrations.pendingUnbinds[u] = sh.now + unbindDelay
	}
}

// holdPublish holds p back while segment metadata is uncommitted. It reports whether p was held.
func (m *migrations) holdPublish(p *publication) bool {
	if m.uncommitted == 0 {
		return false
	}
	m.heldPublishes = append(m.heldPublishes, p)
	return true
}

// segmentCommitTag is the commit tag of a queue's segment metadata.
type segmentCommitTag struct{ shard *shard }

// Committed applies the held publishes once all segment metadata is committed.
func (n segmentCommitTag) Committed() {
	m := &n.shard.migrations
	m.uncommitted--
	if m.uncommitted > 0 {
		return
	}
	held := m.heldPublishes
	m.heldPublishes = nil
	for _, p := range held {
		p.apply(n.shard)
	}
}

// failHeldPublishes refuses the held publishes because the shard has closed.
func (m *migrations) failHeldPublishes(replier *publish.Replier) {
	for _, p := range m.heldPublishes {
		replier.Refuse(&p.Request, publish.ErrShardMoving)
	}
	m.heldPublishes = nil
}

// onPublishFinished updates q's migration state after p was stored or refused.
func (sh *shard) onPublishFinished(p *publication, q *queue) {
	if q.migration.get().stagedToPrevious > 0 && p.stagedAt < q.migration.get().segmentStart {
		q.migration.edit().stagedToPrevious--
	}
}

// tick starts drain checks, performs due unbinds and detaches idle brokers.
func (m *migrations) tick(sh *shard) {
	if sh.now < m.nextCheck || len(m.draining)+len(m.pendingUnbinds) == 0 && !m.detaching {
		return
	}
	m.nextCheck = sh.now + drainCheckInterval
	for q, checking := range m.draining {
		switch {
		case checking:
		case sh.watchIfMigrating(q):
			sh.checkSegmentDrained(q)
		default:
			delete(m.draining, q)
		}
	}
	for u, at := range m.pendingUnbinds {
		if sh.tryUnbind(u, at) {
			delete(m.pendingUnbinds, u)
		}
	}
	if m.detaching {
		sh.detachIdleRemotes()
	}
}

func (m *migrations) nextDeadline(sh *shard) int64 {
	if len(m.draining) > 0 || len(m.pendingUnbinds) > 0 || m.detaching {
		return max(m.nextCheck, sh.now)
	}
	return sh.now + int64(idleInterval)
}

// dedupStore returns the store that has already accepted p's deduplication id, so that it can
// report the duplicate. If there is none, it returns to.
func (sh *shard) dedupStore(p broker.Publish, to broker.Store) broker.Store {
	if p.Dedup == "" || len(sh.remotes) == 0 || to.IsDuplicate(p) {
		return to
	}
	if sh.store.IsDuplicate(p) {
		return sh.store
	}
	for _, r := range sh.remotes {
		if r.store.IsDuplicate(p) {
			return r.store
		}
	}
	return to
}

// addPendingPublishes adds n to the number of unconfirmed publishes of a remote store.
func (sh *shard) addPendingPublishes(at broker.Store, n int) {
	for _, r := range sh.remotes {
		if broker.Store(r.store) == at {
			r.pendingPublishes += n
		}
	}
}

// tryUnbind performs u if it is due. It reports whether u is finished.
func (sh *shard) tryUnbind(u pendingUnbind, at int64) bool {
	switch {
	case !slices.Contains(sh.remotes, u.remote) || !sh.isPreviousBroker(u.queue, u.remote):
		return true // the queue has migrated back, or the broker was detached
	case sh.now < at || u.remote.pendingPublishes > 0 && sh.now < at+maxDetachWait:
		return false
	}
	u.remote.store.Unbind(u.queue.name, u.queue.topic)
	return true
}

// pendingOps returns the number of unconfirmed publishes and pending unbinds on a broker.
func (sh *shard) pendingOps(id string) (n int64) {
	for _, r := range sh.remotes {
		if r.ID == id {
			n += int64(r.pendingPublishes)
		}
	}
	for u := range sh.migrations.pendingUnbinds {
		if u.remote.ID == id {
			n++
		}
	}
	return n
}

// detachIdleRemotes detaches the unused brokers that are idle or have reached their deadline.
func (sh *shard) detachIdleRemotes() {
	sh.migrations.detaching = false
	previous := len(sh.remotes)
	sh.remotes = slices.DeleteFunc(sh.remotes, func(r *shardRemote) bool {
		if !r.detaching {
			return false
		}
		if sh.now < r.detachDeadline && (r.pendingPublishes > 0 || !isIdle(r.store)) {
			sh.migrations.detaching = true
			return false
		}
		for _, e := range collectEntries(r.store) {
			sh.Lost(e)
		}
		r.store.Close()
		r.AttachedShards.Add(-1)
		sh.bindings.finishBinds(func(x remoteBinding) bool { return x.remote == r })
		return true
	})
	if len(sh.remotes) < previous {
		for _, q := range sh.queues {
			sh.placeQueue(q)
		}
		sh.cleanUpRetiredBrokers()
	}
}

func isIdle(s broker.RemoteStore) bool { return len(collectEntries(s)) == 0 }

func collectEntries(s broker.RemoteStore) (all []*broker.Entry) {
	for e := range s.Entries() {
		all = append(all, e)
	}
	return all
}
