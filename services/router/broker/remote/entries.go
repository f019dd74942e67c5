package remote

import (
	"iter"
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// entryTable holds a store's unsettled messages by entry key.
type entryTable struct {
	*shardEnv

	byKey      map[ledger.Key]*liveMessage
	newest     map[string]*liveMessage // by queue; the start of a list that liveMessage.older continues
	unsentAcks int                     // see liveSet.sendAck
}

func newEntryTable(env *shardEnv) entryTable {
	return entryTable{shardEnv: env, byKey: make(map[ledger.Key]*liveMessage), newest: make(map[string]*liveMessage)}
}

// link adds a message to the table.
func (s *entryTable) link(v *liveMessage) {
	s.byKey[v.entry.Key] = v
	v.queue.live++
	if v.older = s.newest[v.queue.queue]; v.older != nil {
		v.older.newer = v
	}
	s.newest[v.queue.queue] = v
}

// unlink reverses link.
func (s *entryTable) unlink(v *liveMessage) {
	delete(s.byKey, v.entry.Key)
	v.queue.live--
	if v.older != nil {
		v.older.newer = v.newer
	}
	switch {
	case v.newer != nil:
		v.newer.older = v.older
	case v.older != nil:
		s.newest[v.queue.queue] = v.older
	default:
		delete(s.newest, v.queue.queue)
	}
	v.older, v.newer = nil, nil
}

// liveMessage is a message that the broker has delivered and that is not yet settled. Its entry is
// live until then.
type liveMessage struct {
	entry         broker.Entry
	message       *message.Message
	meta          message.Meta
	queue         *queueState
	older, newer  *liveMessage // of the same queue
	copyID        driver.CopyID
	own           bool
	batched       bool               // see driver.Delivery.Batched
	hasRetryState bool               // the shard's ledger holds its attempt count and last failure
	retryStateID  protocol.MessageID // the ID under which its retry state is stored

	session  driver.Session
	tag      string
	brokerID string     // the broker's ID for the message, if it has one
	segment  ledger.Key // the result of Segment

	leaving     bool // the message is being rewritten for a retry, as a dead letter or to another store
	lost        bool // the broker has requeued it
	redelivered bool // the broker has delivered it before
}

// syncEntry copies the delivery state from meta to the entry.
func (v *liveMessage) syncEntry() {
	e, m := &v.entry, &v.meta
	e.Attempt, e.Due = m.Attempt, m.Due
	e.SetFailures(m)
}

// Entry returns the live entry with key k, or nil.
func (s *entryTable) Entry(k ledger.Key) *broker.Entry {
	if v := s.byKey[k]; v != nil {
		return &v.entry
	}
	return nil
}

// Holds reports whether the entry with key k is live, and its broker has not requeued it.
func (s *entryTable) Holds(k ledger.Key) bool {
	v := s.byKey[k]
	return v != nil && !v.lost
}

// Segment returns the ID of the period between two broker migrations of the queue in which the
// message was published, or 0.
func (s *entryTable) Segment(e *broker.Entry) ledger.Key {
	if v := s.byKey[e.Key]; v != nil {
		return v.segment
	}
	return 0
}

// CopyID identifies the broker's copy of the entry's message, and reports whether Waybill wrote it.
func (s *entryTable) CopyID(e *broker.Entry) (id driver.CopyID, own bool) {
	if v := s.byKey[e.Key]; v != nil {
		return v.copyID, v.own
	}
	return id, false
}

// IsBatched reports whether the broker counts the entry's message as one with the message that follows it.
func (s *entryTable) IsBatched(e *broker.Entry) bool {
	v := s.byKey[e.Key]
	return v != nil && v.batched
}

// EntriesOf returns the live entries of a queue in key order.
func (s *entryTable) EntriesOf(queue string) (all []*broker.Entry) {
	for v := s.newest[queue]; v != nil; v = v.older {
		all = append(all, &v.entry)
	}
	slices.Reverse(all)
	return all
}

// Entries iterates over the live entries.
func (s *entryTable) Entries() iter.Seq[*broker.Entry] {
	return func(yield func(*broker.Entry) bool) {
		for _, v := range s.byKey {
			if !yield(&v.entry) {
				return
			}
		}
	}
}

// Message returns the entry's message, or nil if the entry is not live.
func (s *entryTable) Message(e *broker.Entry) *message.Message {
	if v := s.byKey[e.Key]; v != nil {
		return v.message
	}
	return nil
}

// Expiry returns the expiry of the entry's message in Unix nanoseconds, or 0.
func (s *entryTable) Expiry(e *broker.Entry) int64 {
	if m := s.Message(e); m != nil {
		return m.Expiry()
	}
	return 0
}

// TraceState returns the entry's span references and the time of its last failure.
func (s *entryTable) TraceState(e *broker.Entry) (spans string, lastFailure int64) {
	meta := s.Meta(e)
	return meta.Spans, meta.LastFailure
}

// ReturnedAt returns when the entry came back to its queue in Unix nanoseconds, or 0.
func (s *entryTable) ReturnedAt(e *broker.Entry) int64 { return broker.ReturnedAtFromHistory(s, e) }

// Load reports each entry's message without I/O, because live messages are in memory.
func (s *entryTable) Load(entries []*broker.Entry) {
	s.post(func() {
		for _, e := range entries {
			s.shard.Read(e, s.Message(e), nil)
		}
	})
}

// Meta returns the entry's delivery state.
func (s *entryTable) Meta(e *broker.Entry) message.Meta {
	v := s.byKey[e.Key]
	if v == nil {
		return message.Meta{Queue: e.Queue.Name, Generation: e.Generation, Attempt: e.Attempt}
	}
	meta := v.meta
	meta.Due = e.Due
	return meta
}

// Membership returns the entry's relation to the joins of its execution.
func (s *entryTable) Membership(e *broker.Entry) message.Membership {
	if m := s.Message(e); m != nil {
		return m.Membership
	}
	return message.Membership{}
}

// IsSuperseded reports whether another copy of the entry's message has taken effect.
func (s *entryTable) IsSuperseded(e *broker.Entry) bool {
	m := s.Message(e)
	return m != nil && m.Number != 0 && s.shard.Items().IsSuperseded(e, m)
}

// IsIdle reports whether the store has no live entry, and no acknowledgment that waits for a commit.
func (s *entryTable) IsIdle() bool { return len(s.byKey)+s.unsentAcks == 0 }

// KeepsHistory returns false, because a remote broker cannot look up a message by its ID.
func (s *entryTable) KeepsHistory() bool { return false }

// SettlesWithCommit reports whether the entry belongs to an execution; see liveSet.sendAck.
func (s *entryTable) SettlesWithCommit(e *broker.Entry) bool {
	v := s.byKey[e.Key]
	return v != nil && v.queue.inExecution
}

// CheckSupport returns UNSUPPORTED if p needs a feature that the broker lacks.
func (s *entryTable) CheckSupport(p broker.Publish) error {
	return broker.CheckSupport(s.owner.Info(), p.RequiredFeatures()...)
}
