package ledger

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
)

func TestAccounts_ChargeEachCopyAndQueueUntilRemoved(t *testing.T) {
	t.Parallel()
	s, m := newState(), &message.Message{Publisher: "alice", Body: make([]byte, 100)}
	s.begin(&header{first: 1}, 1)
	for _, step := range []struct {
		record record
		want   wire.Usage
	}{
		{
			record{kind: KindAccept, Summary: m.Summarize(), to: []recipient{{meta: message.Meta{Queue: "a"}}, {meta: message.Meta{Queue: "b"}}}},
			usageOf(2, 2, 200).Add(wire.Usage{Memory: 2 * MemoryPerQueue}),
		},
		{record{kind: KindSettle, keys: []Key{1, 2}}, wire.Usage{Memory: 2 * MemoryPerQueue}},
		{record{kind: kindDeleteQueue, name: "a"}, wire.Usage{Memory: MemoryPerQueue}},
		{record{kind: kindDeleteQueue, name: "b"}, wire.Usage{}},
	} {
		s.apply(&step.record)
		if got := s.accounts[message.PublisherHash("alice")]; got != step.want {
			t.Errorf("after a record of kind %d: got %+v, want %+v", step.record.kind, got, step.want)
		}
	}
	if len(s.accounts) != 0 {
		t.Errorf("got publishers %v, want none", s.accounts)
	}
}
