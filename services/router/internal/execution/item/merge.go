package item

import (
	"cmp"
	"slices"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// An execution that is never closed can have any number of failed items. Beyond wire.MaxNamedItems records in a queue,
// failures that belong to no join and cannot be redriven are therefore merged into one record, which only counts them.

// minMerge is the number of records that are worth a merge.
const minMerge = 256

// OnDiscarded lets the records of discarded dead letters be merged.
func (t *Table) OnDiscarded(queueName string, ids []protocol.MessageID) {
	for _, id := range ids {
		if e := t.find(queueName, id); e != nil {
			t.offerForMerge(t.routeOf(queueName), e)
		}
	}
}

// offerForMerge lists e, a committed record without a dead letter, if it can be merged.
func (t *Table) offerForMerge(r *route, e *ledger.Entry) {
	rec := t.recordOf(e)
	isSurplus := len(r.records) > wire.MaxNamedItems || rec.has(flagAnonymous)
	if !isSurplus || rec.kind != ledger.RecordFailure || rec.flags&(flagLost|flagFinal) != 0 || rec.membership != (message.Membership{}) {
		return
	}
	if r.mergeable = append(r.mergeable, e); len(r.mergeable) == minMerge {
		t.crowded = append(t.crowded, r)
	}
}

// Tick merges records. Its work is proportional to the commits since its last call.
func (t *Table) Tick() {
	for _, r := range t.crowded {
		records := slices.DeleteFunc(r.mergeable, (*ledger.Entry).IsLeaving)
		slices.SortFunc(records, func(a, b *ledger.Entry) int { return cmp.Compare(a.Key, b.Key) })
		for batch := range slices.Chunk(slices.Compact(records), MaxBatch) { // a dead letter with two copies can be discarded twice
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
	sum.flags, sum.id, sum.items, sum.number = sum.flags&flagExpired|flagAnonymous, uuid.New(), 0, 0
	for _, e := range records {
		sum.items += t.recordOf(e).items
	}
	t.Ledger.Atomically(maxRecordSize+deletionSize*len(records), func() {
		t.store(sum)
		for _, e := range records {
			t.Ledger.DeleteRecord(e)
		}
	})
}
