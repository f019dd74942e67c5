// Package limits decides whether the mesh has room for a publish.
package limits

import (
	"cmp"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/quota"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Limits are quotas on publishes. Zero means unlimited. Messages that were already accepted are
// delivered, retried and dead-lettered regardless of the limits.
type Limits struct {
	QueueMessages int64 // ready, in-flight and delayed messages in one queue
	QueueBytes    int64 // header and payload bytes in one queue
	TotalMessages int64 // ready, delayed and dead messages in the whole mesh
	TotalBytes    int64 // also counts results and the records of executions
	// ExecutionRoutes limits the routes of one execution. Unlike in the other fields, zero selects a default of 2,000.
	ExecutionRoutes int64
}

// DefaultExecutionRoutes is twice the number of stages that an application can declare.
const DefaultExecutionRoutes = 2000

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

// totalRatios returns how full the totals are for a user's follow-ups, if the mesh holds the given messages and bytes.
func (l Limits) totalRatios(messages, bytes int64, share quota.Share) (messagesRatio, bytesRatio float64) {
	messagesRatio, bytesRatio = Ratio(messages, l.TotalMessages), Ratio(bytes, l.TotalBytes)
	if share.User == "" {
		return messagesRatio, bytesRatio
	}
	return min(messagesRatio, quota.MinimumShareRatio(messagesIn(share.Usage), messages, l.TotalMessages)),
		min(bytesRatio, quota.MinimumShareRatio(bytesIn(share.Usage), bytes, l.TotalBytes))
}

// messagesIn returns an upper bound on the messages in an account.
func messagesIn(account wire.Usage) int64 { return account.Memory / ledger.EstimateUsage(1, 0).Memory }

func bytesIn(account wire.Usage) int64 { return account.Storage }

// Enforcer tracks the load of the whole mesh and its free storage. It is safe for concurrent use.
type Enforcer struct {
	Limits Limits
	// Tracker holds the quotas that are derived from memory and storage.
	Tracker *quota.Tracker
	// PerUser is set on a mesh with authentication, where the publisher of a message is a user. Each
	// user may then fill only a part of the quotas.
	PerUser bool

	memoryLimit int64
	ownLoad     func() (messages, bytes int64)
	peers       peerLoads
	reserve     storageReserve
}

// NewEnforcer returns an enforcer for a router that may use memoryLimit bytes. ownLoad returns the
// messages and bytes in that router's shards.
func NewEnforcer(l Limits, memoryLimit int64, ownLoad func() (messages, bytes int64)) *Enforcer {
	return &Enforcer{Limits: l, Tracker: quota.NewTracker(memoryLimit), memoryLimit: memoryLimit, ownLoad: ownLoad}
}

// RecordPeer records the load report of another instance.
func (e *Enforcer) RecordPeer(load wire.Load) {
	e.peers.record(load)
	e.Tracker.Report(load)
}

// meshLoad returns the messages and bytes in the whole mesh, based on the latest load reports.
func (e *Enforcer) meshLoad() (messages, bytes int64) {
	ownMessages, ownBytes := e.ownLoad()
	messages, bytes = e.peers.sum()
	return messages + ownMessages, bytes + ownBytes
}

// CheckMesh returns QUOTA_EXCEEDED if n messages that share one body of size bytes exceed a
// mesh-wide limit.
func (e *Enforcer) CheckMesh(n, size int64, share quota.Share) error {
	if err := e.reserve.admit(size); err != nil {
		return err
	}
	lim := e.Limits
	if lim.TotalMessages == 0 && lim.TotalBytes == 0 {
		return nil
	}
	messages, bytes := e.meshLoad()
	if !e.fitsTotal(messages+n, lim.TotalMessages, share, messagesIn) {
		return protocol.Errorf(protocol.CodeQuotaExceeded, "the mesh has reached its limit with %d messages: check `waybill queue ls`, or raise limits.total_messages", messages)
	}
	if !e.fitsTotal(bytes+size, lim.TotalBytes, share, bytesIn) {
		return protocol.Errorf(protocol.CodeQuotaExceeded, "the mesh holds %d bytes, and the message would exceed its limit of %d: check `waybill queue ls`, or raise limits.total_bytes", bytes, lim.TotalBytes)
	}
	return nil
}

// fitsTotal reports whether a publish may take a configured total to used. Only the reserves take the other users beyond
// the limit. A user may then hold as much as their excess, up to its minimum share.
func (e *Enforcer) fitsTotal(used, limit int64, share quota.Share, size func(wire.Usage) int64) bool {
	if limit <= 0 || used <= limit {
		return true
	}
	if share.User == "" {
		return false
	}
	own := size(share.Usage)
	// The difference alone would include the user's own messages that other shards have not reported yet.
	others := min(used-own, size(e.Tracker.UsageOfOthers(message.PublisherHash(share.User))))
	return own < others-limit && quota.MinimumShareRatio(own, used, limit) <= 1
}

// CheckReserve returns QUOTA_EXCEEDED if a user has used up an allowance of the memory or storage quota, or the disk has
// no room for size bytes. held is the backlog of the destination.
func (e *Enforcer) CheckReserve(a quota.Allowance, held wire.Usage, share quota.Share, size int64) error {
	memory, _ := e.Tracker.RatiosFor(held, share)
	if err := checkReserve(share.MaxRatio(a), usedLimit{"the memory quota", memory}); err != nil {
		return err
	}
	return e.CheckStorageReserve(a, held, share, size)
}

// CheckStorageReserve is like CheckReserve for a change that needs no memory.
func (e *Enforcer) CheckStorageReserve(a quota.Allowance, held wire.Usage, share quota.Share, size int64) error {
	_, storage := e.Tracker.RatiosFor(held, share)
	if err := checkReserve(share.MaxRatio(a), usedLimit{"the storage quota", storage}); err != nil {
		return err
	}
	return e.reserve.admit(size)
}

// CheckTotalsReserve returns QUOTA_EXCEEDED if a user has used up quota.Reserve of one of the configured totals.
func (e *Enforcer) CheckTotalsReserve(share quota.Share) error {
	messages, bytes := e.totalRatios(share)
	return checkReserve(float64(quota.Reserve), usedLimit{"limits.total_messages", messages}, usedLimit{"limits.total_bytes", bytes})
}

func (e *Enforcer) totalRatios(share quota.Share) (messagesRatio, bytesRatio float64) {
	if e.Limits.TotalMessages+e.Limits.TotalBytes == 0 {
		return 0, 0
	}
	messages, bytes := e.meshLoad()
	return e.Limits.totalRatios(messages, bytes, share)
}

// Fullness returns how full the fullest quota or total is for a user, whose publishes are refused at 1.
func (e *Enforcer) Fullness(share quota.Share) float64 {
	memory, storage := e.Tracker.RatiosFor(wire.Usage{}, share)
	messages, bytes := e.totalRatios(share)
	return max(memory, storage, messages, bytes)
}

// Quotas returns the memory quota, and the lower of the storage quota and Limits.TotalBytes. Zero means unknown.
func (e *Enforcer) Quotas() wire.Usage {
	quotas := e.Tracker.Quotas()
	if total := e.Limits.TotalBytes; total > 0 {
		quotas.Storage = min(cmp.Or(quotas.Storage, total), total)
	}
	return quotas
}

// QuotaRatio returns the larger of the parts of the two Quotas that u takes.
func (e *Enforcer) QuotaRatio(u wire.Usage) float64 {
	quotas := e.Quotas()
	return max(Ratio(u.Memory, quotas.Memory), Ratio(u.Storage, quotas.Storage))
}

func checkReserve(factor float64, limits ...usedLimit) error {
	for _, limit := range limits {
		if limit.used >= factor {
			return protocol.Errorf(protocol.CodeQuotaExceeded, "the mesh uses %.0f%% of %s: start workers, discard dead letters, cancel executions, or raise the limit", 100*limit.used, limit.name)
		}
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
	messages, bytes := e.meshLoad()
	memory, storage := e.Tracker.Ratios(held)
	for _, limit := range []usedLimit{
		{"the memory quota", memory},
		{"the storage quota", storage},
		{"limits.queue_bytes", Ratio(queueBytes+size, e.Limits.QueueBytes)},
		{"limits.total_messages", Ratio(messages+n, e.Limits.TotalMessages)},
		{"limits.total_bytes", Ratio(bytes+size, e.Limits.TotalBytes)},
	} {
		if limit.used > spareRatio {
			return protocol.Errorf(protocol.CodeQuotaExceeded, "the mesh would use more than half of %s: raise it, or unblock the messages", limit.name)
		}
	}
	return e.reserve.admit(size + n*recordOverhead)
}

// Gauges returns the used fractions of the mesh-wide limits and the available disk space, by gauge
// name. largest is the largest backlog of a queue or topic.
func (e *Enforcer) Gauges(largest wire.Usage) map[string]float64 {
	messages, bytes := e.meshLoad()
	gauges := map[string]float64{
		"total_messages_ratio": Ratio(messages, e.Limits.TotalMessages), "total_bytes_ratio": Ratio(bytes, e.Limits.TotalBytes),
	}
	gauges["memory_quota_ratio"], gauges["storage_quota_ratio"] = e.Tracker.Ratios(largest)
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

// peerLoads holds the latest load report of each other instance in the mesh.
type peerLoads struct {
	mu    sync.Mutex
	loads map[string]peerLoad
}

type peerLoad struct {
	load       wire.Load
	receivedAt time.Time
}

// peerLoadTTL is how long a load report stays valid. If an instance sends none for that long, other
// instances have taken over its shards and report their load.
const peerLoadTTL = 15 * time.Second

func (p *peerLoads) record(load wire.Load) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.loads == nil {
		p.loads = make(map[string]peerLoad)
	}
	p.loads[load.Service+"/"+load.Instance] = peerLoad{load, time.Now()}
}

// sum returns the total load of the other instances.
func (p *peerLoads) sum() (messages, bytes int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for key, x := range p.loads {
		switch {
		case time.Since(x.receivedAt) > peerLoadTTL:
			delete(p.loads, key)
		default:
			messages += x.load.Messages
			bytes += x.load.Bytes
		}
	}
	return messages, bytes
}
