package workers

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// workerCache is this registry's copy of the worker records. Cached records are immutable; updates
// replace them.
type workerCache struct {
	mu         sync.RWMutex
	workers    map[string]*workerDoc
	byQueue    map[string]map[string]*wire.Subscription // by queue and subscription id
	tombstones map[string]workerTombstone

	applications Applications // is notified of the changes to records that have an application
}

// workerTombstone marks a removed worker, so that a stale record or a late registration does not
// restore it.
type workerTombstone struct {
	revision         uint64 // KV revision of the removal
	lastRegistration uint64 // last registration revision before deregistration
	at               time.Time
}

// minTombstoneAge is the minimum lifetime of a workerTombstone.
const minTombstoneAge = time.Minute

func newWorkerCache() *workerCache {
	return &workerCache{workers: map[string]*workerDoc{}, byQueue: map[string]map[string]*wire.Subscription{}, tombstones: map[string]workerTombstone{}}
}

// apply stores a record if it is newer than the cached one, and reports whether it was. A record
// that is marked as removed deletes the worker.
func (c *workerCache) apply(doc *workerDoc) (changed bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	old := c.workers[doc.ID]
	if old != nil && old.KVRevision >= doc.KVRevision || c.tombstones[doc.ID].revision >= doc.KVRevision {
		return false
	}
	c.removeLocked(old)
	if doc.Removed {
		c.tombstones[doc.ID] = workerTombstone{revision: doc.KVRevision, lastRegistration: c.tombstones[doc.ID].lastRegistration, at: time.Now()}
		return true
	}
	c.workers[doc.ID] = doc
	if doc.Application != nil {
		c.applications.Notify()
	}
	for i := range doc.Subscriptions {
		sub := &doc.Subscriptions[i]
		if c.byQueue[sub.Queue] == nil {
			c.byQueue[sub.Queue] = map[string]*wire.Subscription{}
		}
		c.byQueue[sub.Queue][sub.ID] = sub
	}
	return true
}

// drop deletes a worker unless its cached record is newer than revision.
func (c *workerCache) drop(id string, revision uint64) (dropped bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	old := c.workers[id]
	if old == nil || old.KVRevision > revision {
		return false
	}
	c.removeLocked(old)
	return true
}

// isDeregistered reports whether a registration revision precedes the worker's deregistration.
func (c *workerCache) isDeregistered(worker string, registration uint64) bool {
	c.mu.RLock()
	defer c.mu.RUnlock()
	last := c.tombstones[worker].lastRegistration
	return last > 0 && registration <= last
}

// recordDeregistration records the last registration revision of a worker that deregistered.
func (c *workerCache) recordDeregistration(worker string, registration uint64) {
	if registration == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.tombstones[worker]
	e.lastRegistration, e.at = max(e.lastRegistration, registration), time.Now()
	c.tombstones[worker] = e
}

// pruneTombstones deletes the tombstones that were created earlier than the given time and are
// older than minTombstoneAge. The caller must have read all records written up to that time.
func (c *workerCache) pruneTombstones(before time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.tombstones, func(_ string, e workerTombstone) bool {
		return e.at.Before(before) && time.Since(e.at) > minTombstoneAge
	})
}

func (c *workerCache) removeLocked(doc *workerDoc) {
	if doc == nil {
		return
	}
	delete(c.workers, doc.ID)
	if doc.Application != nil {
		c.applications.Notify()
	}
	for i := range doc.Subscriptions {
		sub := &doc.Subscriptions[i]
		delete(c.byQueue[sub.Queue], sub.ID)
		if len(c.byQueue[sub.Queue]) == 0 {
			delete(c.byQueue, sub.Queue)
		}
	}
}

// worker returns a worker's record, or nil if it is not cached.
func (c *workerCache) worker(id string) *workerDoc {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.workers[id]
}

// revisions returns the KV revision of each cached worker.
func (c *workerCache) revisions() map[string]uint64 {
	c.mu.RLock()
	defer c.mu.RUnlock()
	revisions := make(map[string]uint64, len(c.workers))
	for id, doc := range c.workers {
		revisions[id] = doc.KVRevision
	}
	return revisions
}

// all returns the workers, ordered by id.
func (c *workerCache) all() []*workerDoc {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return slices.SortedFunc(maps.Values(c.workers), func(a, b *workerDoc) int { return strings.Compare(a.ID, b.ID) })
}

// filter returns the workers that match, in no order.
func (c *workerCache) filter(matches func(*workerDoc) bool) (found []*workerDoc) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	for _, doc := range c.workers {
		if matches(doc) {
			found = append(found, doc)
		}
	}
	return found
}

// isServed reports whether any worker serves a function with the given id, in any namespace
// that r permits.
func (c *workerCache) isServed(id string, r wire.Restrictions) bool {
	c.mu.RLock()
	defer c.mu.RUnlock()
	for _, doc := range c.workers {
		if slices.ContainsFunc(doc.Functions, func(f clientwire.ServedFunction) bool {
			return f.ID == id && access.Permits(r, access.Namespace, f.Namespace)
		}) {
			return true
		}
	}
	return false
}

// footprints returns what each of a user's workers counts toward the user's limits, by worker id.
func (c *workerCache) footprints(user string) map[string]footprint {
	c.mu.RLock()
	defer c.mu.RUnlock()
	byWorker := map[string]footprint{}
	for id, doc := range c.workers {
		if doc.User == user {
			byWorker[id] = footprint{1, len(doc.Subscriptions), len(doc.Functions)}
		}
	}
	return byWorker
}

func (c *workerCache) size() (workers, subscriptions, functions int) {
	c.mu.RLock()
	defer c.mu.RUnlock()
	for _, doc := range c.workers {
		subscriptions += len(doc.Subscriptions)
		functions += len(doc.Functions)
	}
	return len(c.workers), subscriptions, functions
}

// optionWarnings returns a warning for each of w's subscriptions that sets an option to a different
// value than another subscription of its queue.
func (c *workerCache) optionWarnings(w *wire.Worker) []string {
	c.mu.RLock()
	defer c.mu.RUnlock()
	var warnings []string
	for i := range w.Subscriptions {
		sub := &w.Subscriptions[i]
		for _, other := range c.byQueue[sub.Queue] {
			if wire.OptionsConflict(sub.Shared(), other.Shared()) {
				warnings = append(warnings, c.differenceLocked(w, sub, other))
				break
			}
		}
	}
	return warnings
}

func (c *workerCache) differenceLocked(w *wire.Worker, sub, other *wire.Subscription) string {
	peer := other.Name + " of worker unknown"
	if hidesWorker(w, other.Worker) {
		peer = "a subscription of another user"
	} else if doc := c.workers[other.Worker]; doc != nil {
		peer = other.Name + " of worker " + doc.Name
	}
	return fmt.Sprintf("%s sets (%s) on %s, but %s sets (%s): the queue keeps the value set last; use the same values",
		sub.Name, sub.Shared().Describe(), sub.Queue, peer, other.Shared().Describe())
}

// subscribers returns the subscriptions of a queue. Callers must not modify them.
func (c *workerCache) subscribers(queue string) []*wire.Subscription {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return slices.Collect(maps.Values(c.byQueue[queue]))
}

// hasEnded reports whether a worker deregistered or expired recently.
func (c *workerCache) hasEnded(worker string) bool {
	c.mu.RLock()
	defer c.mu.RUnlock()
	_, ended := c.tombstones[worker]
	return ended
}

// members returns a queue's subscriptions, ordered by id.
func (c *workerCache) members(queue string) []wire.SubscriptionInfo {
	c.mu.RLock()
	defer c.mu.RUnlock()
	members := make([]wire.SubscriptionInfo, 0, len(c.byQueue[queue]))
	for _, sub := range c.byQueue[queue] {
		info := wire.SubscriptionInfo{Subscription: *sub}
		if w := c.workers[sub.Worker]; w != nil {
			info.WorkerName, info.Namespace = w.Name, w.Namespace
		}
		members = append(members, info)
	}
	slices.SortFunc(members, func(a, b wire.SubscriptionInfo) int { return strings.Compare(a.ID, b.ID) })
	return members
}
