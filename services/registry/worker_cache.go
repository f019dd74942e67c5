package registry

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// workerCache is this registry's copy of the worker records. Cached records are immutable; updates
// replace them.
type workerCache struct {
	mu         sync.RWMutex
	workers    map[string]*workerDoc
	byQueue    map[string]map[string]*protocol.Subscription // by queue and subscription id
	tombstones map[string]workerTombstone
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
	return &workerCache{workers: map[string]*workerDoc{}, byQueue: map[string]map[string]*protocol.Subscription{}, tombstones: map[string]workerTombstone{}}
}

// apply stores a record if it is newer than the cached one, and reports whether it was. A record
// that is marked as removed deletes the worker.
func (d *workerCache) apply(doc *workerDoc) (changed bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	old := d.workers[doc.ID]
	if old != nil && old.KVRevision >= doc.KVRevision || d.tombstones[doc.ID].revision >= doc.KVRevision {
		return false
	}
	d.removeLocked(old)
	if doc.Removed {
		d.tombstones[doc.ID] = workerTombstone{revision: doc.KVRevision, lastRegistration: d.tombstones[doc.ID].lastRegistration, at: time.Now()}
		return true
	}
	d.workers[doc.ID] = doc
	for i := range doc.Subscriptions {
		sub := &doc.Subscriptions[i]
		if d.byQueue[sub.Queue] == nil {
			d.byQueue[sub.Queue] = map[string]*protocol.Subscription{}
		}
		d.byQueue[sub.Queue][sub.ID] = sub
	}
	return true
}

// drop deletes a worker unless its cached record is newer than revision.
func (d *workerCache) drop(id string, revision uint64) (dropped bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	old := d.workers[id]
	if old == nil || old.KVRevision > revision {
		return false
	}
	d.removeLocked(old)
	return true
}

// isDeregistered reports whether a registration revision precedes the worker's deregistration.
func (d *workerCache) isDeregistered(worker string, registration uint64) bool {
	d.mu.RLock()
	defer d.mu.RUnlock()
	last := d.tombstones[worker].lastRegistration
	return last > 0 && registration <= last
}

// recordDeregistration records the last registration revision of a worker that deregistered.
func (d *workerCache) recordDeregistration(worker string, registration uint64) {
	if registration == 0 {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	e := d.tombstones[worker]
	e.lastRegistration, e.at = max(e.lastRegistration, registration), time.Now()
	d.tombstones[worker] = e
}

// pruneTombstones deletes the tombstones that are older than both before and minTombstoneAge. The
// caller must have read all records written up to before.
func (d *workerCache) pruneTombstones(before time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.DeleteFunc(d.tombstones, func(_ string, e workerTombstone) bool {
		return e.at.Before(before) && time.Since(e.at) > minTombstoneAge
	})
}

func (d *workerCache) removeLocked(doc *workerDoc) {
	if doc == nil {
		return
	}
	delete(d.workers, doc.ID)
	for i := range doc.Subscriptions {
		sub := &doc.Subscriptions[i]
		delete(d.byQueue[sub.Queue], sub.ID)
		if len(d.byQueue[sub.Queue]) == 0 {
			delete(d.byQueue, sub.Queue)
		}
	}
}

// worker returns a worker's record, or nil if it is not cached.
func (d *workerCache) worker(id string) *workerDoc {
	d.mu.RLock()
	defer d.mu.RUnlock()
	return d.workers[id]
}

// revisions returns the KV revision of each cached worker.
func (d *workerCache) revisions() map[string]uint64 {
	d.mu.RLock()
	defer d.mu.RUnlock()
	revisions := make(map[string]uint64, len(d.workers))
	for id, doc := range d.workers {
		revisions[id] = doc.KVRevision
	}
	return revisions
}

// all returns the workers, ordered by id.
func (d *workerCache) all() []*workerDoc {
	d.mu.RLock()
	defer d.mu.RUnlock()
	return slices.SortedFunc(maps.Values(d.workers), func(a, b *workerDoc) int { return strings.Compare(a.ID, b.ID) })
}

// isServed reports whether any worker serves a function with the given id, in any namespace.
func (d *workerCache) isServed(id string) bool {
	d.mu.RLock()
	defer d.mu.RUnlock()
	for _, doc := range d.workers {
		if slices.ContainsFunc(doc.Functions, func(f protocol.ServedFunction) bool { return f.ID == id }) {
			return true
		}
	}
	return false
}

func (d *workerCache) size() (workers, subscriptions, functions int) {
	d.mu.RLock()
	defer d.mu.RUnlock()
	for _, doc := range d.workers {
		subscriptions += len(doc.Subscriptions)
		functions += len(doc.Functions)
	}
	return len(d.workers), subscriptions, functions
}

// optionWarnings returns a warning for each of w's subscriptions that sets an option to a different
// value than another subscription of its queue.
func (d *workerCache) optionWarnings(w *protocol.Worker) []string {
	d.mu.RLock()
	defer d.mu.RUnlock()
	var warnings []string
	for i := range w.Subscriptions {
		sub := &w.Subscriptions[i]
		for _, other := range d.byQueue[sub.Queue] {
			if (protocol.QueueOptions{}).Merge(sub).Merge(other) != (protocol.QueueOptions{}).Merge(other).Merge(sub) {
				warnings = append(warnings, d.differenceLocked(sub, other))
				break
			}
		}
	}
	return warnings
}

func (d *workerCache) differenceLocked(sub, other *protocol.Subscription) string {
	name := "unknown"
	if w := d.workers[other.Worker]; w != nil {
		name = w.Name
	}
	return fmt.Sprintf("%s sets (%s) on %s, but %s of worker %s sets (%s): the queue keeps the value set last; use the same values",
		sub.Name, describeOptions(sub), sub.Queue, other.Name, name, describeOptions(other))
}

// describeOptions lists the queue options that sub sets, apart from ordering.
func describeOptions(sub *protocol.Subscription) string {
	var parts []string
	add := func(isSet bool, name string, value any) {
		if isSet {
			parts = append(parts, fmt.Sprintf("%s %v", name, value))
		}
	}
	add(sub.MaxRetries > 0, "max_retries", sub.MaxRetries)
	add(sub.BackoffMs > 0, "backoff_ms", sub.BackoffMs)
	add(sub.BackoffType != "", "backoff_type", sub.BackoffType)
	add(sub.DelayMs > 0 || sub.NoDelay, "delay_ms", sub.DelayMs)
	add(sub.Retention != "", "retention", sub.Retention)
	return strings.Join(parts, ", ")
}

// subscribers returns the subscriptions of a queue. Callers must not modify them.
func (d *workerCache) subscribers(queue string) []*protocol.Subscription {
	d.mu.RLock()
	defer d.mu.RUnlock()
	return slices.Collect(maps.Values(d.byQueue[queue]))
}

// hasEnded reports whether a worker deregistered or expired recently.
func (d *workerCache) hasEnded(worker string) bool {
	d.mu.RLock()
	defer d.mu.RUnlock()
	_, ended := d.tombstones[worker]
	return ended
}
