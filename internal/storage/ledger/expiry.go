package ledger

import "github.com/waybill-mq/waybill/internal/storage/message"

// ExpiryWorker takes the worker's place in the settlement of an entry that was discarded because it expired.
// Pass it to Ledger.SetSettledBy, and do not modify it.
var ExpiryWorker = &Worker{ID: "expiry"}

// Expiry returns the message.Message.Expiry of e's message without reading the message.
func (l *Ledger) Expiry(e *Entry) int64 { return l.expiries.get(e.Key) }

func (s *state) setExpiry(e *Entry, m *message.Summary) {
	if m.Expiry != 0 {
		s.expiries.set(e.Key, m.Expiry)
	}
}
