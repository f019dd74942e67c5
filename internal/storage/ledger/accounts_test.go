package ledger

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
)

func TestAccounts_ChargeOwnerOfCopy(t *testing.T) {
	t.Parallel()
	s, m, bob := newState(), &message.Message{Publisher: "alice", Body: make([]byte, 100)}, message.PublisherHash("bob")
	s.begin(&header{first: 1}, 1)
	s.apply(&record{kind: KindAccept, Summary: m.Summarize(), to: []recipient{{meta: message.Meta{Queue: "a"}}, {meta: message.Meta{Queue: "b", Owner: bob}}}})
	want := usageOf(1, 1, 100).Add(wire.Usage{Memory: MemoryPerQueue})
	if s.accounts[m.Account()] != want || s.accounts[bob] != want {
		t.Errorf("got accounts %+v, want %+v for each user", s.accounts, want)
	}
	// A retry, a dead letter and a compaction store this Meta again.
	if got := s.metaOf(s.entries.get(2)).Owner; got != bob {
		t.Errorf("got owner %d, want %d", got, bob)
	}
	s.apply(&record{kind: KindSettle, keys: []Key{2}})
	if got, want := s.accounts[bob], (wire.Usage{Memory: MemoryPerQueue}); got != want {
		t.Errorf("after the removal: got %+v, want %+v", got, want)
	}
}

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
