package ready

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/broker"
)

func TestList_ClosesHolesBehindItsHead(t *testing.T) {
	t.Parallel()
	var list List
	entries := make([]broker.Entry, 10_000)
	for i := range entries {
		entries[i].Key = ledger.Key(i + 1)
		list.Push(&entries[i])
	}
	for i := 1; i < len(entries)-1; i++ {
		if removed, holes := list.Remove(&entries[i]), len(list.fifo)-list.Len(); !removed || holes > 400 {
			t.Fatalf("entry %d: got removed %v and %d holes, want true and at most 400", i, removed, holes)
		}
	}
	if list.Pop() != &entries[0] || list.Pop() != &entries[len(entries)-1] || list.Pop() != nil {
		t.Error("got other entries, want only the first and the last")
	}
}
