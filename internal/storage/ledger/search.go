package ledger

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// EntryHistory summarizes the log records of one entry, which is a message in one queue of one
// ledger. An entry ends when it is settled (acknowledged, filtered or discarded) or handed over to
// the ledger Dest.
type EntryHistory struct {
	Ledger     string
	Key        Key
	Message    *message.Message
	Meta       message.Meta // most recent Meta
	AcceptedAt int64        // Unix nanoseconds; 0 if the accept record was purged
	Dest       string
	DecidedAt  int64   // start of the handover to Dest; 0 if there is none or the record was purged
	EndedAt    int64   // time of the settlement or finished handover; 0 while live
	FinalState Counter // outcome of the settlement; 0 if unspecified
	SettledBy  Worker  // zero if unknown
	Duration   time.Duration
}

// Search scans a service's streams for a message while the service's instances keep writing. It
// also returns the time since which the log is complete; entries that ended earlier may have been
// purged. The scan is sequential and can be slow.
func Search(ctx context.Context, conn *nats.Conn, streams []string, id protocol.MessageID) (histories []*EntryHistory, since int64, err error) {
	for _, stream := range streams {
		s := &search{id: id, open: map[string][]*EntryHistory{}}
		var failed error
		err := jslog.Scan(ctx, conn, stream, func(at jslog.Frame) bool {
			failed = s.frame(at)
			return failed == nil
		})
		histories, since = append(histories, s.histories...), max(since, s.since)
		if err := cmp.Or(failed, err); err != nil {
			return histories, since, err
		}
	}
	return histories, since, nil
}

type search struct {
	id        protocol.MessageID
	histories []*EntryHistory
	open      map[string][]*EntryHistory // histories of live entries, by ledger
	since     int64
}

// frame processes the next frame, the log message that holds the records of one commit. It skips a
// corrupt frame, because corruption is reported when the ledger is opened.
func (s *search) frame(at jslog.Frame) error {
	h, records, err := decodeFrame(at.Data)
	if err != nil {
		return nil //nolint:nilerr // corrupt frames are skipped
	}
	if s.since == 0 {
		s.since = h.meshTime()
	}
	if len(s.open[h.ledger]) == 0 && !bytes.Contains(at.Data, s.id[:]) {
		return nil
	}
	list, err := decodeRecords(nil, records, message.NoIntern)
	if err != nil {
		return err
	}
	ordinal := h.first
	for i := range list {
		if err := s.record(&h, ordinal, &list[i]); err != nil {
			return err
		}
		ordinal += list[i].ordinals()
	}
	return nil
}

func (s *search) record(h *header, ordinal uint64, r *record) error {
	switch r.kind {
	case KindAccept, kindRewrite:
		if r.ID != s.id || r.to[0].meta.RecordKind != 0 {
			return nil
		}
		m, err := message.Decode(r.raw)
		if err != nil {
			return err
		}
		if r.to[0].meta.FinalState != 0 {
			s.recordResult(h, m, &r.to[0].meta)
			return nil
		}
		for i := range r.to {
			s.recordEntry(h, ordinal+uint64(i), r, &r.to[i], m)
		}
	case KindUpdate, KindDecide:
		if t := s.find(h.ledger, r.key); t != nil {
			t.Meta = *r.meta
			if r.kind == KindDecide {
				t.Dest, t.DecidedAt = r.dest, h.meshTime()
			}
		}
	case KindSettle, KindDone:
		for i, k := range r.keys {
			if t := s.find(h.ledger, k); t != nil {
				t.EndedAt, t.FinalState = h.meshTime(), r.finalState
				t.SettledBy, t.Duration = r.settlement.lookup(i)
				s.open[h.ledger] = slices.DeleteFunc(s.open[h.ledger], func(x *EntryHistory) bool { return x == t })
			}
		}
	default: // other kinds do not refer to a message
	}
	return nil
}

// recordEntry updates an entry's history from the record that first stored the message or from a
// copy written by compaction.
func (s *search) recordEntry(h *header, ordinal uint64, r *record, to *recipient, m *message.Message) {
	key := Key(ordinal)
	if r.kind == kindRewrite {
		key = to.key
	}
	t := s.find(h.ledger, cmp.Or(r.key, key)) // a replacement continues the history of the replaced entry
	if t == nil {
		t = &EntryHistory{Ledger: h.ledger, Key: key}
		s.histories = append(s.histories, t)
		s.open[h.ledger] = append(s.open[h.ledger], t)
	}
	t.Key, t.Message, t.Meta = key, m, to.meta
	if r.kind == KindAccept && r.key == 0 {
		t.AcceptedAt = h.meshTime()
	}
	if to.dest != "" {
		t.Dest = to.dest
	}
}

// recordResult derives a history from the result of a message whose own records are no longer in the log.
func (s *search) recordResult(h *header, m *message.Message, meta *message.Meta) {
	if Counter(meta.FinalState) == DeadLettered || slices.ContainsFunc(s.histories, func(t *EntryHistory) bool { return t.Meta.Queue == meta.Queue && t.Dest == "" }) {
		return
	}
	t := &EntryHistory{
		Ledger: h.ledger, Message: &message.Message{ID: m.ID, PublishedAt: time.Unix(m.ID.Time().UnixTime()).UnixNano()},
		Meta: message.Meta{Queue: meta.Queue, Generation: meta.Generation, Attempt: meta.Attempt}, EndedAt: m.PublishedAt, FinalState: Discarded,
	}
	if Counter(meta.FinalState) == Acknowledged {
		t.FinalState, t.SettledBy.Name = Acknowledged, meta.Source
	}
	s.histories = append(s.histories, t)
}

func (s *search) find(ledger string, k Key) *EntryHistory {
	for _, t := range s.open[ledger] {
		if t.Key == k {
			return t
		}
	}
	return nil
}
