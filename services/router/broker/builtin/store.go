package builtin

import (
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// Store keeps the messages of a shard's queues in the shard's ledger (append-only log). It
// implements broker.Store.
type Store struct {
	ledger  *ledger.Ledger
	shard   broker.Shard
	targets HandoverTargets
	metas   []message.Meta // reused between calls, because the ledger copies its arguments
}

// Publish stores a message at attempt 1, in a single record for all its queues.
func (s *Store) Publish(p broker.Publish) error {
	dedup, err := s.prepare(&p)
	if err != nil {
		return err
	}
	return s.ledger.Accept(p.Message, s.metas, dedup, p.Tag)
}

// Check implements broker.Checker.
func (s *Store) Check(p broker.Publish) (size int, err error) {
	dedup, err := s.prepare(&p)
	if err != nil {
		return 0, err
	}
	return s.ledger.CheckAccept(p.Message, s.metas, dedup)
}

// prepare fills s.metas and returns p's deduplication key, or nil if it has none.
func (s *Store) prepare(p *broker.Publish) (*ledger.DedupKey, error) {
	if p.Refusal != nil && !s.IsDuplicate(*p) {
		return nil, p.Refusal
	}
	if size, limit := len(p.Message.Body), s.ledger.MaxPayload(); size > limit {
		return nil, protocol.Errorf(protocol.CodePayloadTooLarge, "the payload of %d bytes exceeds the limit of %d on the builtin broker: configure a blob store, or publish a reference", size, limit)
	}
	s.metas = s.metas[:0]
	if p.Topic == "" {
		s.metas = append(s.metas, message.Meta{Queue: p.Queue, Attempt: 1, Due: p.Due, Spans: p.Spans})
	}
	for _, to := range p.To {
		s.metas = append(s.metas, message.Meta{Queue: to.Queue, Attempt: 1, Due: max(p.Due, to.Due), Group: to.Group, Owner: to.Owner, Spans: p.Spans})
	}
	for i := 0; i < len(s.metas) && p.Segment == broker.TailSegment; i++ {
		s.metas[i].SetSegment(uint64(p.Segment))
	}
	if p.UniqueKey != nil {
		s.metas[0].SetUniqueKey(*p.UniqueKey)
	}
	if p.IsSuccessor {
		s.metas[0].MarkSuccessor()
	}
	return p.DedupKey(), nil
}

// IsDuplicate reports whether p repeats an earlier publish.
func (s *Store) IsDuplicate(p broker.Publish) bool {
	return p.IsDeduplicated() && s.ledger.IsDuplicate(*p.DedupKey())
}

// Demand does nothing, because all entries are already in memory.
func (s *Store) Demand(string, broker.Demand) {}

// Message returns the entry's message, or nil if its body is not in memory.
func (s *Store) Message(e *broker.Entry) *broker.Message { return s.ledger.Message(e) }

// Expiry returns the expiry of the entry's message in Unix nanoseconds, or 0.
func (s *Store) Expiry(e *broker.Entry) int64 { return s.ledger.Expiry(e) }

// TraceState returns the entry's span references and the time of its last failure.
func (s *Store) TraceState(e *broker.Entry) (spans string, lastFailure int64) {
	return s.ledger.TraceState(e)
}

// ReturnedAt returns when the entry came back to its queue in Unix nanoseconds, or 0.
func (s *Store) ReturnedAt(e *broker.Entry) int64 { return s.ledger.ReturnedAt(e) }

// Load reads the entries' messages from the log.
func (s *Store) Load(entries []*broker.Entry) { s.ledger.Load(entries...) }

// Meta returns the entry's delivery state without reading the message.
func (s *Store) Meta(e *broker.Entry) broker.Meta { return s.ledger.Meta(e) }

// Membership returns the entry's relation to the joins of its execution.
func (s *Store) Membership(e *broker.Entry) message.Membership { return s.ledger.Membership(e) }

// CheckSupport returns nil, because the builtin broker has all features.
func (s *Store) CheckSupport(broker.Publish) error { return nil }

// CopyID identifies the entry's only copy.
func (s *Store) CopyID(e *broker.Entry) (id driver.CopyID, own bool) {
	return driver.CopyID{Queue: e.Queue.Name, ID: e.ID, Generation: e.Generation}, true
}

// IsBatched returns false.
func (s *Store) IsBatched(*broker.Entry) bool { return false }

// SettlesWithCommit returns true.
func (s *Store) SettlesWithCommit(*broker.Entry) bool { return true }

// KeepsHistory returns true, because the log records settlements and the DLQ service indexes dead letters.
func (s *Store) KeepsHistory() bool { return true }

// IsSuperseded returns false, because the ledger has one copy of each message.
func (s *Store) IsSuperseded(*broker.Entry) bool { return false }

// Settle records the settlement with the next commit.
func (s *Store) Settle(e *broker.Entry, counter broker.Counter) { s.ledger.Settle(e, counter, nil) }

// syncSettleTag marks a settlement that the shard is waiting for.
type syncSettleTag struct{}

// SettleSync commits the settlement without waiting for other records.
func (s *Store) SettleSync(e *broker.Entry, counter broker.Counter) {
	s.ledger.Settle(e, counter, syncSettleTag{})
}

// Return records the entry's new delivery state.
func (s *Store) Return(e *broker.Entry, meta broker.Meta) bool {
	return s.ledger.UpdateMeta(e, meta, nil)
}

// Retry starts transferring the message to the retry service's ledger, which holds it until
// meta.Due. It returns false if that ledger is not known yet or the entry has already left its
// queue.
func (s *Store) Retry(e *broker.Entry, meta broker.Meta) bool {
	retry, _ := s.targets(s.ledger.Name())
	return retry != "" && s.ledger.Decide(e, retry, meta, nil)
}

// DeadLetter starts transferring the message to the DLQ service's ledger. It returns false if that
// ledger is not known yet or the entry has already left its queue.
func (s *Store) DeadLetter(e *broker.Entry, meta broker.Meta) bool {
	_, dlq := s.targets(s.ledger.Name())
	return dlq != "" && s.ledger.Decide(e, dlq, meta, nil)
}

// Committed reports a committed record to the shard.
func (s *Store) Committed(c *ledger.Commit) {
	switch c.Kind {
	case ledger.KindAccept:
		s.accepted(c)
	case ledger.KindUpdate:
		s.shard.Returned(c.Entries[0])
	case ledger.KindDecide:
		s.shard.HandoverStarted(c.Entries[0])
	case ledger.KindDone:
		s.shard.HandoverDone(c.Entries[0])
	case ledger.KindSettle:
		if c.Tag != nil {
			s.shard.Settled(c.Entries[0])
		}
	case ledger.KindMetadata:
	}
}

// accepted handles a committed publish. It replies to the publisher before it dispatches the
// message, so that the reply does not wait for the dispatch. The delivery may still arrive before
// the reply.
func (s *Store) accepted(c *ledger.Commit) {
	if c.Tag != nil {
		s.shard.Stored(c.Tag, broker.Receipt{Seq: c.Seq, Duplicate: c.Duplicate, ID: c.ID})
	}
	if c.Duplicate {
		return
	}
	for _, e := range c.Entries {
		s.shard.Arrived(e, c.Message)
	}
}

// Loaded passes a message read from the log to the shard.
func (s *Store) Loaded(e *broker.Entry, m *broker.Message, err error) { s.shard.Read(e, m, err) }
