package item

import (
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// An export writes a message of the ledger to the end of a FIFO queue on a remote broker. Its number is
// committed first, without a record, and so counts as ended. It gets its record in the commit that settles the entry as
// ledger.Moved. After a failure or a crash, the entry therefore stays valid, and the broker's copy is dropped.

// BeginExport numbers ledger entries that are about to be written to the broker to, and calls write after the commit. The
// caller must then settle each entry as ledger.Moved or pass it to EndExport, because its deliveries wait for that.
func (rm *Remote) BeginExport(entries []*ledger.Entry, to *stores.Remote, write func()) {
	t := rm.table
	var last *ledger.Entry
	for _, e := range entries {
		if t.Shard.RunOf(e.Queue.Name).IsTracked && to.Tracks(t.Ledger.Membership(e)) {
			number := t.numbers.issue(e.Queue.Name, e.Publisher())
			rm.exports[e], rm.isExported[number], last = number, true, e
		}
	}
	if last == nil {
		write()
		return
	}
	t.numbers.persist(last.Queue.Name, rm.exports[last], last.Publisher())
	t.Ledger.AfterCommit(write)
}

// Stamp adds the number of e's export, if it has one, to the request that writes it.
func (rm *Remote) Stamp(e *ledger.Entry, i broker.Import) broker.Import {
	m := *i.Message
	m.Number, i.Message = rm.exports[e], &m
	if m.Number != 0 { // the store must not mistake the copy for that of a failed export
		const spread = 0x9e3779b97f4a7c15 // keeps it apart from the retries of that copy
		i.Copy = broker.MinImportCopy + uint32(m.Number*spread>>34)
	}
	return i
}

// EndExport ends the export of e, if there is one.
func (rm *Remote) EndExport(e *ledger.Entry) {
	delete(rm.isExported, rm.exports[e])
	delete(rm.exports, e)
}

// finishExport stages the record of e, which a broker has confirmed.
func (rm *Remote) finishExport(e *ledger.Entry) {
	t, number := rm.table, rm.exports[e]
	rm.EndExport(e)
	switch {
	case !t.Shard.RunOf(e.Queue.Name).IsTracked:
	case number == 0:
		t.Shard.NoteForeign(e.Queue.Name)
	default:
		rec := t.failureOf(e)
		rec.kind, rec.number = ledger.RecordPending, number
		if e.Generation > 0 {
			rec.flags |= flagRedriven
		}
		t.store(rec)
	}
}
