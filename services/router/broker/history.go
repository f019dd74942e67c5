package broker

import "github.com/waybill-mq/waybill/internal/storage/message"

// EntryReader is the part of Store that returns an entry's message and delivery state.
type EntryReader interface {
	Message(e *Entry) *Message
	Meta(e *Entry) Meta
}

// ReturnedAtFromHistory implements Store.ReturnedAt for a store that keeps its messages in memory.
func ReturnedAtFromHistory(s EntryReader, e *Entry) int64 {
	if e.Due != 0 || e.Generation == 0 && e.Attempt <= 1 { // neither redriven nor released before its due time
		return 0
	}
	if m := s.Message(e); m != nil {
		return message.LastEventTime(m, new(s.Meta(e)))
	}
	return 0
}
