package execution

import (
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
)

// ActiveRecord returns the record of an execution that has queues, which the caller must not modify. It is empty for any other.
func (t *Table) ActiveRecord(id string) *wire.ExecutionRecord {
	if r := t.find(id); r != nil {
		return &r.ExecutionRecord
	}
	return new(wire.ExecutionRecord)
}

// Attempts returns the number of finished attempts of an execution.
func (t *Table) Attempts(id string) (n int) {
	for _, name := range t.QueuesOf(id) {
		n += int(t.Queues.Counters(name)[ledger.Delivered])
	}
	return n
}
