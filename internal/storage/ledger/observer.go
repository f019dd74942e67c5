package ledger

import "github.com/waybill-mq/waybill/internal/storage/message"

// Observer is notified when a change is staged that adds or removes an entry. Changes are committed in order, so an
// observer can act on one before its commit. The observer may stage up to 4 KiB, which are part of the same commit.
type Observer interface {
	// Entering is called after a message or a Record was staged, from any source. It must not retain meta.
	Entering(m *message.Message, meta *message.Meta)
	// Leaving is called before the removal or handover of a message, or the deletion of a Record, is staged.
	Leaving(e *Entry, d Departure)
}

// Departure describes how an entry leaves a ledger.
type Departure struct {
	// Outcome is the argument of Ledger.Settle, or HandoversSent for a handover.
	Outcome Counter
	// Dest and Meta are the arguments of Ledger.Decide.
	Dest string
	Meta *message.Meta
}

// Observe adds an observer. Ledger.Replace must not be used afterwards.
func (l *Ledger) Observe(o Observer) { l.stage.observers = append(l.stage.observers, o) }

// notifyEntering reports the entries of an accept record that was staged in b.
func (s *stage) notifyEntering(b *batch, m *message.Message, to []recipient) {
	if to[0].meta.FinalState != 0 {
		return
	}
	outer := s.pinned
	s.pinned = b
	for _, o := range s.observers {
		for i := range to {
			o.Entering(m, &to[i].meta)
		}
	}
	s.pinned = outer
}

// notifyLeaving reports a departure that is about to be staged in b.
func (s *stage) notifyLeaving(b *batch, e *Entry, d Departure) {
	if e.IsResult() {
		return
	}
	outer := s.pinned
	s.pinned = b
	for _, o := range s.observers {
		o.Leaving(e, d)
	}
	s.pinned = outer
}
