package ledger

import (
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// memoryPerUniqueKey estimates the bytes that the owner's index uses per unique key, excluding its text.
const memoryPerUniqueKey = 320

// markUnique updates e.Unique from m, which must be the Meta in s.extras. A dead letter
// holds no key. An entry that is being dead-lettered stays marked, so that its owner releases the key.
func (s *state) markUnique(e *Entry, m *message.Meta) {
	e.Unique = len(m.Extra) > 0 && (m.Reason == "" || e.Unique) && m.UniqueKey().Key != ""
	if e.Unique {
		s.chargeKey(e, 1)
	}
}

// unchargeKey removes the unique key of e from the memory estimate. It must be called before s.extras changes.
func (s *state) unchargeKey(e *Entry) {
	if e.Unique {
		s.chargeKey(e, -1)
	}
}

func (s *state) chargeKey(e *Entry, sign int64) {
	memory := sign * (memoryPerUniqueKey + 2*int64(len(s.extras.get(e.Key))))
	s.uniqueMemory += memory
	s.accounts.add(e.publisher, wire.Usage{Memory: memory})
}

// SetReplacedBy records the message that has replaced e, for e's history. It must directly follow the call
// to Settle that discards e. No worker discards an entry, so the message's ID takes the place of a worker's.
func (l *Ledger) SetReplacedBy(e *Entry, successor protocol.MessageID) {
	l.SetSettledBy(e, &Worker{ID: successor.String()}, 0)
}
