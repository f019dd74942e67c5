package up

import (
	"github.com/waybill-mq/waybill/internal/shard/quota"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

// slack returns how many bytes of obsolete records an in-memory stream may hold, beyond twice its
// live size, before it is compacted. For streams on disk it returns 0, which makes each service
// derive that allowance from the size of the disk.
func (m *Mesh) slack() int64 {
	if !m.inMemory {
		return 0
	}
	return ledger.SlackForCapacity(quota.MemoryStoreSize(quota.MemoryLimit()))
}

// watchStore marks the mesh as failed if NATS disables its JetStream store.
func (m *Mesh) watchStore() {
	if err := m.nats.Watch(m.stopping); err != nil {
		m.fail(err)
	}
}
