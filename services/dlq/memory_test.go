package dlq

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/testkit/heaptest"
)

func TestMemory_DeadLettersStayWithinCharge(t *testing.T) {
	const (
		jobs, stage = "/jobs/shop.mails", "/queue/run/shop.parse" // applications and executions have their own indexes
		// itemBytes is what the router uses for the record of a failed item and for its indexes.
		itemBytes = 192
		// mostGroups is the largest number of causes that an index groups.
		mostGroups = heaptest.Messages / lettersPerGroup
	)
	forJob := int64(ledger.MemoryPerPlainMessage - heaptest.PlainShare)
	forItem := ledger.EstimateUsage(1, 0).Memory + ledger.RecordFailure.EstimateUsage(0).Memory - heaptest.RunShare - itemBytes
	for _, c := range []struct {
		name, queue string
		causes      int
		limit       int64
	}{
		{"jobs with one cause", jobs, 1, forJob},
		{"jobs with many causes", jobs, mostGroups, forJob},
		{"jobs with a cause each", jobs, heaptest.Messages, forJob},
		{"items with one cause", stage, 1, forItem},
		{"items with many causes", stage, mostGroups, forItem},
		{"items with a cause each", stage, heaptest.Messages, forItem},
	} {
		t.Run(c.name, func(t *testing.T) {
			d, q := newDLQShard(nil, nil, nil), &ledger.Queue{Name: c.queue}
			entries := make([]*ledger.Entry, heaptest.Messages)
			for i := range entries {
				entries[i] = &ledger.Entry{Key: ledger.Key(i), ID: idOf(uint64(i)), Queue: q, Due: int64(i)}
				entries[i].SetFailures(&message.Meta{FirstFailure: 1})
			}
			meter := heaptest.Start()
			for i, e := range entries {
				e.SetOwnerState(triage.CauseID(1 + i*c.causes/len(entries)))
				addToIndexes(d, e)
			}
			meter.Check(t, "dead", c.limit, []any{d, entries})
			for _, e := range entries {
				removeFromIndexes(d, letterOf(e))
				e.SetOwnerState(nil)
			}
			meter.Check(t, "redriven", 1, []any{d, entries})
		})
	}
}
