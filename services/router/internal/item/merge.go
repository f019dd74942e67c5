package item

import (
	"slices"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
)

// An execution that is never closed can have any number of failed items. Beyond maxNamed records in a queue, failures
// that belong to no join and cannot be redriven are therefore merged into one record, which only counts them.
const (
	maxNamed = 1000
	minMerge = 256
)

// offerForMerge lists e, a committed record without a dead letter, if it can be merged.
func (t *Table) offerForMerge(r *route, e *ledger.Entry) {
	rec := t.recordOf(e)
	if len(r.records) <= maxNamed || rec.kind != ledger.RecordFailure || rec.flags&(flagLost|flagFinal) != 0 || rec.membership != (message.Membership{}) {
		return
	}
	if r.mergeable = append(r.mergeable, e); len(r.mergeable) == minMerge {
		t.crowded = append(t.crowded, r)
	}
}

// Tick merges records. Its work is proportional to the commits since its last call.
func (t *Table) Tick() {
	for _, r := range t.crowded {
		for batch := range slices.Chunk(slices.DeleteFunc(r.mergeable, (*ledger.Entry).IsLeaving), MaxBatch) {
			t.merge(batch)
		}
		r.mergeable = nil
	}
	t.crowded = nil
}

// merge replaces the records with one that has the failure kind and the owner of the last.
func (t *Table) merge(records []*ledger.Entry) {
	const deletionSize = 10
	sum := t.recordOf(records[len(records)-1])
	sum.flags, sum.id, sum.items = sum.flags&flagExpired|flagAnonymous, uuid.New(), 0
	for _, e := range records {
		sum.items += e.Due
	}
	t.Ledger.Atomically(maxRecordSize+deletionSize*len(records), func() {
		t.store(sum)
		for _, e := range records {
			t.Ledger.DeleteRecord(e)
		}
	})
}
