package up

import (
	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/quota"
)

// slack returns the compaction slack of in-memory streams. For streams on disk it
// returns 0, which makes each service derive the slack from the disk.
func (m *Mesh) slack() int64 {
	if !m.inMemory {
		return 0
	}
	return ledger.SlackForCapacity(quota.MemoryStoreSize(quota.MemoryLimit()))
}

// watchStore fails the mesh if NATS disables its store.
func (m *Mesh) watchStore() {
	if err := m.nats.Watch(m.stopping); err != nil {
		m.fail(err)
	}
}
