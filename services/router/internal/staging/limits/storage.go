package limits

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/lease"
	"github.com/waybill-mq/waybill/internal/shard/quota"
	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// storageReserve keeps publishes from filling the disk. Acknowledging a message also writes to the
// log, so the backlog on a full disk could never be drained.
type storageReserve struct {
	measured atomic.Bool
	headroom atomic.Int64 // bytes available to publishes at the last poll, minus those admitted since
	free     atomic.Int64
}

const (
	storagePollInterval = 200 * time.Millisecond
	// recordOverhead approximates the size of a log record, excluding its message.
	recordOverhead = 256
)

// admit returns QUOTA_EXCEEDED if a publish of size bytes would use the reserve.
func (s *storageReserve) admit(size int64) error {
	if !s.measured.Load() || s.headroom.Add(-size-recordOverhead) > 0 {
		return nil
	}
	return protocol.Errorf(protocol.CodeQuotaExceeded, "storage is full: the remaining %d MiB are reserved for draining the backlog; the message was not stored (start workers, "+wire.PruneAdvice+", or give NATS more storage; `waybill cluster status` names the node)", s.free.Load()>>20)
}

// StorageOptions configures a StorageMonitor. The function fields and Log are required.
type StorageOptions struct {
	// Measure returns the size and free space of the storage.
	Measure func(context.Context) (wire.DiskSpace, error)
	// Stream describes the stream that holds the router's ledgers.
	Stream func() lease.StreamStorage
	// SetDurability receives the durability of a commit after each poll.
	SetDurability func(durability string)
	// DeclaredSync is the sync mode that the operator has declared for an external NATS.
	DeclaredSync string
	Log          *slog.Logger
}

// StorageMonitor polls the NATS storage that holds the ledgers. It updates the reserved space, the
// storage quota, and the durability level that the builtin broker reports to publishers.
type StorageMonitor struct {
	opts     StorageOptions
	enforcer *Enforcer

	sync    string // the sync mode that an embedded NATS reports
	failing bool
	primed  sync.Once
}

// NewStorageMonitor returns a monitor that updates e.
func NewStorageMonitor(e *Enforcer, o StorageOptions) *StorageMonitor {
	return &StorageMonitor{opts: o, enforcer: e}
}

// Prime returns once the first poll has ended. A shard accepts publishes as soon as it
// opens, so the quota and the durability must be known by then. Call Prime before Run.
func (m *StorageMonitor) Prime(ctx context.Context) { m.primed.Do(func() { m.poll(ctx) }) }

// Run polls until ctx ends.
func (m *StorageMonitor) Run(ctx context.Context) {
	for mesh.Sleep(ctx, m.interval()) {
		m.poll(ctx)
	}
}

// interval returns the time between polls. It is longer for an external NATS with ample space,
// because polling that server requires JetStream API requests.
func (m *StorageMonitor) interval() time.Duration {
	const ample = 4 << 30
	if m.sync == "" && m.enforcer.reserve.headroom.Load() > ample {
		return time.Second
	}
	return storagePollInterval
}

func (m *StorageMonitor) poll(ctx context.Context) {
	measured, err := m.opts.Measure(ctx)
	if err == nil {
		m.apply(measured)
	} else if !m.failing && ctx.Err() == nil {
		m.opts.Log.Warn("failed to measure NATS storage; the storage quota is not updated", "error", err)
	}
	m.failing = err != nil
	m.opts.SetDurability(streamDurability(m.opts.Stream(), cmp.Or(m.sync, m.opts.DeclaredSync)))
}

func (m *StorageMonitor) apply(measured wire.DiskSpace) {
	if measured.Sync != m.sync && measured.Sync == protocol.DurabilityInterval && m.opts.DeclaredSync != "" {
		m.opts.Log.Warn("ignoring --durability fsync: NATS reports that it syncs at an interval")
	}
	m.sync = measured.Sync
	capacity, headroom := jslog.Capacity(measured), jslog.Headroom(measured)
	if m.opts.Stream().Memory {
		capacity = quota.MemoryStoreSize(m.enforcer.memoryLimit)
	}
	m.enforcer.setStorageLimit(capacity, measured.CapacityNode)
	m.enforcer.reserve.free.Store(measured.Free)
	hadHeadroom := m.enforcer.reserve.headroom.Swap(headroom) > 0
	if first := !m.enforcer.reserve.measured.Swap(true); headroom <= 0 && (first || hadHeadroom) {
		m.opts.Log.Warn("storage is full; publishes are refused", "free", measured.Free, "total", measured.Total)
	}
}

// streamDurability returns the durability of a commit to a stream. syncMode is the weakest
// sync mode of the servers, or empty if it is unknown.
func streamDurability(stream lease.StreamStorage, syncMode string) string {
	switch {
	case stream.Memory:
		return protocol.DurabilityMemory
	case syncMode == protocol.DurabilityFsync:
		return protocol.DurabilityFsync
	case stream.Replicas > 1:
		return protocol.DurabilityReplicated
	default:
		return protocol.DurabilityInterval
	}
}
