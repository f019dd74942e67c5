// Package quota derives the default backlog quotas from the memory limit and the
// storage limit, and decides whether a publish fits them.
package quota

import (
	"cmp"
	"math"
	"sync"
	"sync/atomic"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// memoryDivisor leaves half of the memory limit for caches, buffers and garbage.
	memoryDivisor = 2
	// storageDivisor allows for compaction: a log grows to twice its live data, and
	// is truncated only after that data has been rewritten.
	storageDivisor = 3
	// queueFactor limits a queue to this multiple of the unused budget. The first
	// full queue stops at 3/4 of the budget, the next at 3/4 of the rest, and so on.
	queueFactor = 3
	// smallQueueDivisor defines a nearly empty queue as one below 1/256 of the budget.
	smallQueueDivisor = 256
)

// budget is the usage and the limit of one resource, in bytes. Limit 0 is unknown.
type budget struct{ used, limit atomic.Int64 }

// fitsOverdraft reports whether a nearly empty queue may exceed the budget, by at most half. A
// message that is moving between services briefly counts in two shards. On a small store, that
// double counting would otherwise let one full queue block the others.
func (b *budget) fitsOverdraft(held, cost int64) bool {
	limit := b.limit.Load()
	return held < limit/smallQueueDivisor && b.used.Load()+cost <= limit+limit/2
}

// ratio returns how full the budget is after cost bytes are added to a queue that holds held bytes. user is the usage
// of the user afterwards, or noUser. Publishes are refused above 1.
func (b *budget) ratio(held, cost, user int64) float64 {
	limit, used := b.limit.Load(), b.used.Load()+cost
	switch {
	case limit == 0:
		return 0
	case user == noUser:
		return float64(used+held/queueFactor) / float64(limit)
	default:
		// The user's usage can exceed that of the mesh, which counts a shared body once and no error texts.
		demand := max(used+held/queueFactor, user) + user/userFactor
		return min(float64(demand)/float64(limit), MinimumShareRatio(user, used, limit))
	}
}

// Tracker is one router's view of the backlog of the whole mesh. It tracks usage
// per shard, so a failover does not count a backlog twice and the backlog of a
// stopped service still counts. It is safe for concurrent use.
type Tracker struct {
	memory, storage budget
	storageRemedy   atomic.Pointer[string]
	// reported is the usage of the delayed messages and dead letters of the largest queues, as
	// reported by other instances.
	reported   atomic.Pointer[map[string]wire.Usage]
	publishers atomic.Pointer[publisherReports]

	mu          sync.Mutex
	memoryLimit int64
	shards      map[string]*Shard
}

// NewTracker returns a tracker for a process with the given memory limit in bytes.
// A limit of 0 means unknown.
func NewTracker(memoryLimit int64) *Tracker {
	t := &Tracker{memoryLimit: memoryLimit, shards: map[string]*Shard{}}
	t.SetStorageRemedy("raise the storage limit")
	t.summarize()
	return t
}

// SetStorage sets the number of bytes that the logs may occupy in total.
func (t *Tracker) SetStorage(capacity int64) { t.storage.limit.Store(max(1, capacity/storageDivisor)) }

// SetStorageRemedy sets the text with which a refusal explains how to raise the storage quota.
func (t *Tracker) SetStorageRemedy(remedy string) { t.storageRemedy.Store(&remedy) }

// Quotas returns the memory quota and the storage quota of the mesh, in bytes. Zero means unknown.
func (t *Tracker) Quotas() wire.Usage {
	return wire.Usage{Memory: t.memory.limit.Load(), Storage: t.storage.limit.Load()}
}

// Unused returns what the mesh leaves of its quotas, in bytes. An unknown quota is unlimited.
func (t *Tracker) Unused() wire.Usage {
	return wire.Usage{Memory: t.memory.unused(), Storage: t.storage.unused()}
}

func (b *budget) unused() int64 { return max(0, cmp.Or(b.limit.Load(), math.MaxInt64)-b.used.Load()) }

// Own returns the usage record of a shard that this process has taken over.
func (t *Tracker) Own(name string) *Shard {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := t.shard(name)
	s.memoryLimit = t.memoryLimit
	t.summarize()
	return s
}

// Report records the load of another instance.
func (t *Tracker) Report(load wire.Load) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for name, reported := range load.Shards {
		s := t.shard(name)
		s.Set(reported.Usage)
		s.memoryLimit, s.queues, s.publishers, s.runs = load.MemoryLimit, reported.Queues, reported.Publishers, reported.Runs
	}
	t.summarize()
}

func (t *Tracker) shard(name string) *Shard {
	if t.shards[name] == nil {
		t.shards[name] = &Shard{tracker: t}
	}
	return t.shards[name]
}

// summarize recomputes the totals over all shards. The lowest memory limit applies,
// because retries, dead letters and failovers can move the backlog to any instance.
func (t *Tracker) summarize() {
	limit, queues := t.memoryLimit, map[string]wire.Usage{}
	for _, s := range t.shards {
		limit = lowest(limit, s.memoryLimit)
		for name, usage := range s.queues {
			queues[name] = queues[name].Add(usage)
		}
	}
	t.memory.limit.Store(limit / memoryDivisor)
	t.reported.Store(&queues)
	t.summarizePublishers()
}

// Reported returns the usage of a queue's delayed messages and dead letters, as reported by other
// instances. It returns zero if the queue is too small to be included in their reports.
func (t *Tracker) Reported(queue string) wire.Usage { return (*t.reported.Load())[queue] }

// Ratios returns how close a queue with the given backlog is to the memory quota
// and to the storage quota. Publishes are refused at 1.
func (t *Tracker) Ratios(held wire.Usage) (memory, storage float64) {
	return t.RatiosFor(held, Share{})
}

// RatiosFor is like Ratios for a user.
func (t *Tracker) RatiosFor(held wire.Usage, share Share) (memory, storage float64) {
	user := share.usage()
	return t.memory.ratio(held.Memory, 0, user.Memory), t.storage.ratio(held.Storage, 0, user.Storage)
}

// Shard is the usage of one shard.
type Shard struct {
	tracker         *Tracker
	memory, storage atomic.Int64

	// Guarded by tracker.mu.
	memoryLimit int64
	queues      map[string]wire.Usage
	publishers  map[uint32]wire.Usage // replaced, never modified
	runs        []wire.RunLoad        // likewise
}

// Usage returns the shard's usage.
func (s *Shard) Usage() wire.Usage {
	return wire.Usage{Memory: s.memory.Load(), Storage: s.storage.Load()}
}

// Set replaces the shard's usage, including the costs charged by Admit.
func (s *Shard) Set(u wire.Usage) {
	s.tracker.memory.used.Add(u.Memory - s.memory.Swap(u.Memory))
	s.tracker.storage.used.Add(u.Storage - s.storage.Swap(u.Storage))
}

// Admit charges the cost of a publish to destination, a queue or topic. held is the usage of the
// destination's current backlog. Admit returns QUOTA_EXCEEDED, and charges nothing, if the publish
// does not fit.
func (s *Shard) Admit(destination string, held, cost wire.Usage, share Share) error {
	t := s.tracker
	if !t.fits(&t.memory, memoryOf, held, cost, share) {
		return t.memory.exceeded("memory", destination, held.Memory, t.holders(share, memoryOf), "raise the memory limit (GOMEMLIMIT, cgroup or rlimit)")
	}
	mayOverdraw := share.User == "" && t.storage.fitsOverdraft(held.Storage, cost.Storage) // a user has its minimum share instead
	if !mayOverdraw && !t.fits(&t.storage, storageOf, held, cost, share) {
		return t.storage.exceeded("storage", destination, held.Storage, t.holders(share, storageOf), *t.storageRemedy.Load())
	}
	s.memory.Add(cost.Memory)
	s.storage.Add(cost.Storage)
	t.memory.used.Add(cost.Memory)
	t.storage.used.Add(cost.Storage)
	return nil
}

const mib = 1 << 20

func (b *budget) exceeded(resource, destination string, held int64, holders, remedy string) error {
	return protocol.Errorf(protocol.CodeQuotaExceeded,
		"%s quota reached for %q: its backlog uses %.1f MiB%s and the mesh %.1f of %.1f MiB; the message was not stored "+
			"(start workers, discard dead letters, cancel executions (see `waybill execution ls`), "+wire.PruneAdvice+", or %s)",
		resource, destination, float64(held)/mib, holders, float64(b.used.Load())/mib, float64(b.limit.Load())/mib, remedy)
}

// lowest returns the lowest positive limit, or 0 if there is none.
func lowest(limits ...int64) (low int64) {
	for _, limit := range limits {
		if limit > 0 && (low == 0 || limit < low) {
			low = limit
		}
	}
	return low
}
