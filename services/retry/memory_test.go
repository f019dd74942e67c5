package retry

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/testkit/heaptest"
)

func TestMemory_DelayedMessagesStayWithinCharge(t *testing.T) {
	entries, delayed := make([]ledger.Entry, heaptest.Messages), &dueHeap{tag: tagLater}
	meter := heaptest.Start()
	for i := range entries {
		delayed.push(&entries[i])
	}
	meter.Check(t, "delayed", ledger.MemoryPerPlainMessage-heaptest.PlainShare, delayed)
	for range entries {
		delayed.pop()
	}
	meter.Check(t, "released", 1, []any{delayed, entries})
}
