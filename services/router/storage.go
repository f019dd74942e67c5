package router

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/internal/jslog"
	"github.com/waybill-mq/waybill/internal/lease"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/quota"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
)

// storageReserve keeps publishes from filling the disk. Settlements also need disk space, so a full
// disk could never be drained.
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
	return protocol.Errorf(protocol.CodeQuotaExceeded, "storage is full: the remaining %d MiB are reserved for draining the backlog; the message was not stored (start workers, or give NATS more storage)", s.free.Load()>>20)
}

// storageMonitor polls the storage under the ledgers. It keeps the storage reserve,
// the storage quota and the durability of builtin receipts up to date.
type storageMonitor struct {
	measure func(context.Context) (protocol.DiskSpace, error)
	stream  func() lease.StreamStorage
	reserve *storageReserve
	quotas  *quota.Tracker
	builtin *builtin.Broker
	log     *slog.Logger
	// externalSync is the sync mode that the operator has declared for an external NATS.
	externalSync string
	memoryLimit  int64

	sync    string // as reported by an embedded NATS
	failing bool
	primed  sync.Once
}

func newStorageMonitor(s *Service) *storageMonitor {
	m := &storageMonitor{
		measure: (&jslog.SpaceProbe{Conn: s.conn, Logger: s.log}).Measure, stream: s.leases.Storage,
		reserve: &s.reserve, quotas: s.quotas, builtin: s.builtin, log: s.log, memoryLimit: s.opts.MemoryLimit,
	}
	if s.opts.Space != nil {
		m.measure = func(context.Context) (protocol.DiskSpace, error) { return s.opts.Space() }
	}
	if s.opts.ExternalSyncAlways {
		m.externalSync = protocol.DurabilityFsync
	}
	return m
}

// prime returns once the first poll has ended. A shard accepts publishes as soon as it
// opens, so the quota and the durability must be known by then. Call prime before run.
func (m *storageMonitor) prime(ctx context.Context) { m.primed.Do(func() { m.poll(ctx) }) }

func (m *storageMonitor) run(ctx context.Context) {
	for mesh.Sleep(ctx, m.interval()) {
		m.poll(ctx)
	}
}

// interval is longer for an external NATS with ample space, where polls use the JetStream API.
func (m *storageMonitor) interval() time.Duration {
	const ample = 4 << 30
	if m.sync == "" && m.reserve.headroom.Load() > ample {
		return time.Second
	}
	return storagePollInterval
}

func (m *storageMonitor) poll(ctx context.Context) {
	measured, err := m.measure(ctx)
	if err == nil {
		m.apply(measured)
	} else if !m.failing && ctx.Err() == nil {
		m.log.Warn("failed to measure NATS storage; the storage quota is not updated", "error", err)
	}
	m.failing = err != nil
	m.builtin.SetDurability(streamDurability(m.stream(), cmp.Or(m.sync, m.externalSync)))
}

func (m *storageMonitor) apply(measured protocol.DiskSpace) {
	if measured.Sync != m.sync && measured.Sync == protocol.DurabilityInterval && m.externalSync != "" {
		m.log.Warn("ignoring --durability fsync: NATS reports that it syncs at an interval")
	}
	m.sync = measured.Sync
	capacity, headroom := jslog.Capacity(measured), jslog.Headroom(measured)
	if m.stream().Memory {
		capacity = quota.MemoryStoreSize(m.memoryLimit)
	}
	m.quotas.SetStorage(capacity)
	m.reserve.free.Store(measured.Free)
	hadHeadroom := m.reserve.headroom.Swap(headroom) > 0
	if first := !m.reserve.measured.Swap(true); headroom <= 0 && (first || hadHeadroom) {
		m.log.Warn("storage is full; publishes are refused", "free", measured.Free, "total", measured.Total)
	}
}
