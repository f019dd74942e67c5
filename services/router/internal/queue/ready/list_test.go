package ready

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/broker"
)

func TestList_RemovesFromRequeuedBacklogWithoutLinearSearch(t *testing.T) {
	var list List
	entries := make([]*broker.Entry, 2000)
	for i := len(entries) - 1; i >= 0; i-- {
		entries[i] = &broker.Entry{Key: ledger.Key(i + 1)}
		list.Push(entries[i])
	}
	if removed := list.Remove(entries[0]); !removed || len(list.requeued.All()) > 0 {
		t.Fatalf("got %v and %d entries in the heap, want true and none", removed, len(list.requeued.All()))
	}
	for _, want := range append(entries[1:], nil) {
		if got := list.Pop(); got != want {
			t.Fatalf("got %v, want %v", got, want)
		}
	}
}
