package ledger

import (
	"testing"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// After compaction, replay sees only the rewrite record of an entry.
func TestUniqueKey_FollowsEntry(t *testing.T) {
	key := message.UniqueKey{Key: "k", Scope: "default f"}
	meta := message.Meta{Queue: "q"}
	meta.SetUniqueKey(key)
	redriven := meta
	redriven.Generation = 1
	s := newState()
	s.begin(&header{first: 10}, 1)
	s.apply(&record{kind: kindRewrite, to: []recipient{{key: 1, meta: meta}}})
	s.apply(&record{kind: kindRewrite, to: []recipient{{key: 2, meta: redriven}}})
	s.apply(&record{kind: KindUpdate, key: 1, meta: &meta})
	stored := s.metaOf(s.entries.get(1))
	if !s.entries.get(1).Unique || !s.entries.get(2).Unique || stored.UniqueKey() != key || s.uniqueMemory == 0 {
		t.Errorf("got %+v and %+v with the key %+v and %d bytes, want both to hold %+v", s.entries.get(1), s.entries.get(2), stored.UniqueKey(), s.uniqueMemory, key)
	}
	s.apply(&record{kind: KindSettle, keys: []Key{1, 2}})
	if s.uniqueMemory != 0 {
		t.Errorf("got %d bytes for unique keys in an empty ledger, want 0", s.uniqueMemory)
	}
}

func TestUniqueKey_NotChargedForDeadLetter(t *testing.T) {
	meta := message.Meta{Queue: "q"}
	meta.SetUniqueKey(message.UniqueKey{Key: "k"})
	dead := meta
	dead.Reason = protocol.ReasonRejected
	s := newState()
	s.begin(&header{first: 10}, 1)
	s.apply(&record{kind: kindRewrite, to: []recipient{{key: 1, meta: dead}}})
	if s.entries.get(1).Unique || s.uniqueMemory != 0 {
		t.Errorf("got %+v and %d bytes, want a dead letter that holds no key", s.entries.get(1), s.uniqueMemory)
	}
	s.apply(&record{kind: kindRewrite, to: []recipient{{key: 2, meta: meta}}})
	s.apply(&record{kind: KindDecide, key: 2, meta: &dead, dest: "dlq", number: 1})
	if !s.entries.get(2).Unique {
		t.Errorf("got %+v, want an entry that stays marked while it is dead-lettered", s.entries.get(2))
	}
}
