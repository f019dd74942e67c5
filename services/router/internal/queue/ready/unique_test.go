package ready

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/broker"
)

func TestHeap_RemovesUniqueEntriesByPosition(t *testing.T) {
	h, other := NewDueHeap(), NewDueHeap()
	var all []*broker.Entry
	for i := range int64(100) {
		all = append(all, &broker.Entry{Key: ledger.Key(i), Due: i * 37 % 100, Unique: i%3 > 0})
		if i < 50 {
			h.Add(all[i])
		} else {
			other.Add(all[i])
		}
	}
	h.merge(&other)
	for i := 0; i < len(all); i += 7 {
		h.Remove(all[i])
	}
	for _, e := range all {
		if got, want := h.Remove(e), e.Key%7 != 0; got != want || h.indexOf(e) >= 0 {
			t.Fatalf("removing entry %d: got %t and the index %d, want %t and -1", e.Key, got, h.indexOf(e), want)
		}
	}
	if n := h.Len() + len(h.positions); n != 0 {
		t.Errorf("got %d remaining entries and positions, want 0", n)
	}
}

func TestList_DropsHolesOfReplacedEntries(t *testing.T) {
	var r List
	head, old := &broker.Entry{Key: 1}, &broker.Entry{Key: 2}
	r.Push(head)
	r.Push(old)
	for range 5000 {
		e := &broker.Entry{Key: old.Key + 1}
		r.Push(e)
		r.Remove(old)
		old = e
	}
	if slots := len(r.fifo); slots > 2000 || r.Pop() != head || r.Pop() != old || r.Len() != 0 {
		t.Errorf("got %d slots, want at most 2000 that hold the first and the last entry", slots)
	}
}
