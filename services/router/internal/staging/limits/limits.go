// Package limits decides whether the mesh has room for a publish.
package limits

import (
	"github.com/waybill-mq/waybill/internal/shard/quota"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Limits are quotas on publishes. Zero means unlimited. Messages that were already accepted are
// delivered, retried and dead-lettered regardless of the limits.
type Limits struct {
	QueueMessages int64 // ready, in-flight and delayed messages in one queue
	QueueBytes    int64 // header and payload bytes in one queue
	// StorageBytes lowers the storage limit, which is otherwise derived from the storage of NATS. The storage quota
	// is a third of that limit. A value other than zero must be at least 1 MiB.
	StorageBytes int64
	// ExecutionRoutes limits the routes of one execution. Unlike in the other fields, zero selects a default of 2,000.
	ExecutionRoutes int64
}

// DefaultExecutionRoutes is twice the number of stages that an application can declare.
const DefaultExecutionRoutes = 2000

// minStorageBytes is the lowest Limits.StorageBytes. A lower value was probably meant in another unit.
const minStorageBytes = 1 << 20

// Validate returns INVALID_ARGS if a limit is out of range.
func (l Limits) Validate() error {
	if l.StorageBytes != 0 && l.StorageBytes < minStorageBytes {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid storage limit %d: must be at least %d bytes, or 0 to derive it from the storage of NATS", l.StorageBytes, minStorageBytes)
	}
	return nil
}

// CheckQueue returns QUOTA_EXCEEDED if a queue that holds the given messages and bytes cannot accept
// another message of size bytes.
func (l Limits) CheckQueue(queue string, messages, bytes, size int64) error {
	if l.QueueMessages > 0 && messages >= l.QueueMessages {
		return protocol.Errorf(protocol.CodeQuotaExceeded, "queue %s has reached its limit with %d messages: start a worker for it, cancel delayed messages, or raise limits.queue_messages", queue, messages)
	}
	if l.QueueBytes > 0 && bytes+size > l.QueueBytes {
		return protocol.Errorf(protocol.CodeQuotaExceeded, "queue %s holds %d bytes, and the message would exceed its limit of %d: start a worker for it, cancel delayed messages, or raise limits.queue_bytes", queue, bytes, l.QueueBytes)
	}
	return nil
}

// CheckQueueReserve returns QUOTA_EXCEEDED if a queue holds factor times one of its limits.
func (l Limits) CheckQueueReserve(factor float64, queue string, messages, bytes int64) error {
	switch {
	case Ratio(messages, l.QueueMessages) >= factor:
		return protocol.Errorf(protocol.CodeQuotaExceeded, "queue %s has used up limits.queue_messages and its reserve: raise the limit, unless workers can drain the queue", queue)
	case Ratio(bytes, l.QueueBytes) >= factor:
		return protocol.Errorf(protocol.CodeQuotaExceeded, "queue %s has used up limits.queue_bytes and its reserve: raise the limit, unless workers can drain the queue", queue)
	}
	return nil
}

// Enforcer tracks the load of the whole mesh and its free storage. It is safe for concurrent use.
type Enforcer struct {
	Limits Limits
	// Tracker holds the quotas that are derived from memory and storage.
	Tracker *quota.Tracker
	// PerUser is set on a mesh with authentication, where the publisher of a message is a user. Each
	// user may then fill only a part of the quotas.
	PerUser bool

	memoryLimit int64
	reserve     storageReserve
	history     historyUsage
}

// NewEnforcer returns an enforcer for a router that may use memoryLimit bytes.
func NewEnforcer(l Limits, memoryLimit int64) *Enforcer {
	e := &Enforcer{Limits: l, Tracker: quota.NewTracker(memoryLimit), memoryLimit: memoryLimit}
	if l.StorageBytes > 0 { // the setting applies even if the storage cannot be measured
		e.setStorageLimit(l.StorageBytes, "")
	}
	return e
}

// setStorageLimit derives the storage quota from the lower of capacity and Limits.StorageBytes. node is the cluster
// node whose disk determines capacity, or empty.
func (e *Enforcer) setStorageLimit(capacity int64, node string) {
	remedy := "give NATS more storage"
	switch configured := e.Limits.StorageBytes; {
	case configured > 0 && configured <= capacity:
		capacity, remedy = configured, "raise limits.storage_bytes"
	case node != "":
		remedy += " on node " + node
	}
	e.Tracker.SetStorage(capacity)
	e.Tracker.SetStorageRemedy(remedy)
}

// CheckDisk returns QUOTA_EXCEEDED if a publish of size bytes would use the disk space that is reserved for draining.
func (e *Enforcer) CheckDisk(size int64) error { return e.reserve.admit(size) }

// CheckReserve returns QUOTA_EXCEEDED if a user has used up an allowance of the memory or storage quota, or the disk has
// no room for size bytes. held is the backlog of the destination.
func (e *Enforcer) CheckReserve(a quota.Allowance, held wire.Usage, share quota.Share, size int64) error {
	memory, _ := e.Tracker.RatiosFor(held, share)
	if err := checkReserve(share.MaxRatio(a), "the memory quota", memory); err != nil {
		return err
	}
	return e.CheckStorageReserve(a, held, share, size)
}

// CheckStorageReserve is like CheckReserve for a change that needs no memory.
func (e *Enforcer) CheckStorageReserve(a quota.Allowance, held wire.Usage, share quota.Share, size int64) error {
	_, storage := e.Tracker.RatiosFor(held, share)
	if err := checkReserve(share.MaxRatio(a), "the storage quota", storage); err != nil {
		return err
	}
	return e.reserve.admit(size)
}

// Fullness returns how full the fullest quota is for a user, whose publishes are refused at 1.
func (e *Enforcer) Fullness(share quota.Share) float64 {
	memory, storage := e.Tracker.RatiosFor(wire.Usage{}, share)
	return max(memory, storage)
}

// QuotaRatio returns the larger of the parts of the two quotas that u takes.
func (e *Enforcer) QuotaRatio(u wire.Usage) float64 {
	quotas := e.Tracker.Quotas()
	return max(Ratio(u.Memory, quotas.Memory), Ratio(u.Storage, quotas.Storage))
}

// checkReserve returns QUOTA_EXCEEDED if the used fraction of the named quota has reached factor.
func checkReserve(factor float64, name string, used float64) error {
	if used >= factor {
		return protocol.Errorf(protocol.CodeQuotaExceeded, "the mesh uses %.0f%% of %s: start workers, discard dead letters, cancel executions, "+wire.PruneAdvice+", or raise the limit", 100*used, name)
	}
	return nil
}

// usedLimit is the used fraction of a limit.
type usedLimit struct {
	name string
	used float64
}

// spareRatio is the part of each limit that the mesh may fill on its own initiative. The rest stays free
// for publishes.
const spareRatio = 0.5

// CheckSpare returns QUOTA_EXCEEDED unless the mesh has ample room to take over n messages of size bytes
// in total from a remote broker. The queue holds queueBytes in its ledger, and has the usage held.
func (e *Enforcer) CheckSpare(held wire.Usage, queueBytes, n, size int64) error {
	memory, storage := e.Tracker.Ratios(held)
	for _, limit := range []usedLimit{
		{"the memory quota", memory},
		{"the storage quota", storage},
		{"limits.queue_bytes", Ratio(queueBytes+size, e.Limits.QueueBytes)},
	} {
		if limit.used > spareRatio {
			return protocol.Errorf(protocol.CodeQuotaExceeded, "the mesh would use more than half of %s: raise it, or unblock the messages", limit.name)
		}
	}
	return e.reserve.admit(size + n*recordOverhead)
}

// Gauges returns the used fractions of the quotas and the available disk space, by gauge
// name. largest is the largest backlog of a queue or topic.
func (e *Enforcer) Gauges(largest wire.Usage) map[string]float64 {
	memory, storage := e.Tracker.Ratios(largest)
	if e.PerUser { // a user's share can be full before the quota is
		userMemory, userStorage := e.Tracker.RatiosFor(largest, e.Tracker.LargestShare())
		memory, storage = max(memory, userMemory), max(storage, userStorage)
	}
	gauges := map[string]float64{"memory_quota_ratio": memory, "storage_quota_ratio": storage}
	gauges["history_quota_ratio"] = e.QuotaRatio(wire.Usage{Memory: e.history.memory.Load(), Storage: e.history.storage.Load()})
	if e.reserve.measured.Load() {
		gauges["disk_available_bytes"] = float64(e.reserve.headroom.Load())
	}
	return gauges
}

// Ratio returns the used fraction of a limit, or 0 if there is no limit.
func Ratio(used, limit int64) float64 {
	if limit <= 0 {
		return 0
	}
	return float64(used) / float64(limit)
}
