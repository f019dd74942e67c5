package ledger

import "github.com/waybill-mq/waybill/internal/storage/message"

// joinNumbers holds the part of a message.Membership that does not fit into an Entry.
type joinNumbers struct{ join, consumes uint64 }

// Membership returns the message.Message.Membership of a live message or Record, without reading the log.
func (l *Ledger) Membership(e *Entry) message.Membership {
	m := message.Membership{IsOutput: e.flags.has(flagOutput)}
	switch {
	case e.flags.has(flagJoinNumbers):
		n := l.joins.get(e.Key)
		m.Join, m.Consumes = n.join, n.consumes
	case e.flags.has(flagOutermost):
		m.Join = message.OutermostJoin
	case e.IsRecord():
		m.Join = e.Group
	}
	return m
}

// setMembership stores m. The most common values need no memory outside the entry.
func (s *state) setMembership(e *Entry, m message.Membership) {
	if m.IsOutput {
		e.flags |= flagOutput
	}
	switch {
	case m.Consumes == 0 && e.IsRecord():
		e.Group = m.Join
	case m.Consumes == 0 && m.Join == message.OutermostJoin:
		e.flags |= flagOutermost
	case m.Consumes != 0 || m.Join != 0:
		e.flags |= flagJoinNumbers
		s.joins.set(e.Key, joinNumbers{m.Join, m.Consumes})
	}
}
