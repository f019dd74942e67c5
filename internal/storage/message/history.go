package message

import (
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/pbwire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Event is one entry in a message's history. The history moves with the message between the router,
// retry and dlq services.
type Event struct {
	Kind       EventKind
	At         int64 // end of the event in Unix nanoseconds
	Generation uint32
	Attempt    uint32
	// The following fields describe a delivery attempt.
	Outcome      protocol.Outcome
	Duration     int64  // nanoseconds; 0 if unknown
	Worker       string // worker name
	WorkerID     string
	Subscription string
	Error        string // truncated to MaxEventError bytes
	Due          int64  // earliest next attempt in Unix nanoseconds; 0 means immediately
	// Reason is set on an EventDeadLettered event.
	Reason protocol.Reason
	// Actor is the self-reported name of the operator who requested the event.
	Actor string
	// Trace identifies the event's span so that later spans can link to it. It is nil if the event
	// was not sampled.
	Trace []byte
}

// EventKind is the type of an Event. The values are stored on disk.
type EventKind uint8

// Event kinds.
const (
	EventAttempt      EventKind = 1 // a delivery ended without being acknowledged
	EventRedriven     EventKind = 2 // a dead letter was redriven
	EventReleased     EventKind = 3 // a delayed message was released before its due time
	EventDiverted     EventKind = 4 // dead-lettered because it follows a dead letter in its FIFO group
	EventDeadLettered EventKind = 5 // dead-lettered for Event.Reason
	EventEdited       EventKind = 6 // the payload of a dead letter was edited
)

const (
	// MaxEvents limits the length of a history. Older events are dropped and counted.
	MaxEvents = 32
	// MaxEventError limits an event's error text, in bytes. Meta.Error holds the full text of the
	// latest error.
	MaxEventError = 256
)

// AddEvent appends an event to m.History.
func (m *Meta) AddEvent(e Event) {
	e.Error, _ = SplitError(e.Error)
	e.Error = Truncate(e.Error, MaxEventError)
	history := append(make([]byte, 0, len(m.History)+e.length()), m.History...)
	m.History = truncateHistory(appendEvent(history, &e))
}

// HistoryOf returns the retained events of a message, oldest first, and the number of older events
// that were dropped. It skips malformed events.
func HistoryOf(m *Message, meta *Meta) (events []Event, omitted uint64) {
	return decodeHistory(JoinHistories(m.History, meta.History))
}

// LastEvent returns the newest event of a message and reports whether there is one.
func LastEvent(m *Message, meta *Meta) (Event, bool) {
	last := lastEncodedEvent(m, meta)
	if last == nil {
		return Event{}, false
	}
	e, err := decodeEvent(last)
	return e, err == nil
}

// LastStart returns when a handler last started according to an encoded history, in Unix nanoseconds, or 0.
func LastStart(history []byte) int64 {
	events, _ := decodeHistory(history)
	for _, e := range slices.Backward(events) {
		if e.Kind == EventAttempt && e.Outcome != protocol.Incompatible {
			return e.At - e.Duration
		}
	}
	return 0
}

// LastEventTime returns Event.At of the newest event of a message, or 0 if there is none. It does not
// allocate.
func LastEventTime(m *Message, meta *Meta) int64 {
	for f := pbwire.NewReader(lastEncodedEvent(m, meta)); f.Next(); {
		if f.Num == 2 {
			return int64(f.Uint())
		}
	}
	return 0
}

func lastEncodedEvent(m *Message, meta *Meta) (last []byte) {
	history := meta.History
	if len(history) == 0 {
		history = m.History
	}
	for f := pbwire.NewReader(history); f.Next(); {
		if f.Num == 1 {
			last = f.Slice()
		}
	}
	return last
}

// JoinHistories concatenates two encoded histories, keeping at most MaxEvents events. It does not
// modify its arguments, but may return one of them.
func JoinHistories(first, then []byte) []byte {
	switch {
	case len(then) == 0:
		return first
	case len(first) == 0:
		return then
	}
	return truncateHistory(append(append(make([]byte, 0, len(first)+len(then)), first...), then...))
}

// CountEvents returns the number of events in an encoded history, including the dropped ones.
func CountEvents(history []byte) (n uint64) {
	for f := pbwire.NewReader(history); f.Next(); {
		switch f.Num {
		case 1:
			n++
		case 2:
			n += f.Uint()
		}
	}
	return n
}

// OmittedHistory returns an encoded history whose n events were all dropped.
func OmittedHistory(n uint64) []byte { return pbwire.AppendUint(nil, 2, n) }

// truncateHistory drops the oldest events of a history that has more than MaxEvents.
func truncateHistory(history []byte) []byte {
	events := 0
	for f := pbwire.NewReader(history); f.Next(); {
		if f.Num == 1 {
			events++
		}
	}
	if events <= MaxEvents {
		return history
	}
	short, omitted := make([]byte, 0, len(history)), uint64(0)
	for f := pbwire.NewReader(history); f.Next(); {
		switch {
		case f.Num == 2:
			omitted += f.Uint()
		case f.Num == 1 && events > MaxEvents:
			omitted++
			events--
		default:
			short = append(short, f.Raw...)
		}
	}
	return pbwire.AppendUint(short, 2, omitted)
}

func decodeHistory(history []byte) (events []Event, omitted uint64) {
	for f := pbwire.NewReader(history); f.Next(); {
		switch f.Num {
		case 1:
			if e, err := decodeEvent(f.Slice()); err == nil {
				events = append(events, e)
			}
		case 2:
			omitted += f.Uint()
		}
	}
	return events, omitted
}

// length returns an upper bound on the encoded size of the event.
func (e *Event) length() int {
	return fieldOverhead + len(e.Outcome) + len(e.Worker) + len(e.WorkerID) + len(e.Subscription) +
		len(e.Error) + len(e.Actor) + len(e.Trace) + len(e.Reason)
}

func appendEvent(b []byte, e *Event) []byte {
	b, start := pbwire.BeginNested(b, 1)
	b = pbwire.AppendUint(b, 1, uint64(e.Kind))
	b = pbwire.AppendFixed(b, 2, uint64(e.At))
	b = pbwire.AppendUint(b, 3, uint64(e.Generation))
	b = pbwire.AppendUint(b, 4, uint64(e.Attempt))
	b = pbwire.AppendString(b, 5, e.Outcome)
	b = pbwire.AppendUint(b, 6, uint64(e.Duration))
	b = pbwire.AppendString(b, 7, e.Worker)
	b = pbwire.AppendString(b, 8, e.WorkerID)
	b = pbwire.AppendString(b, 9, e.Subscription)
	b = pbwire.AppendString(b, 10, e.Error)
	b = pbwire.AppendFixed(b, 11, uint64(e.Due))
	b = pbwire.AppendString(b, 12, e.Actor)
	b = pbwire.AppendString(b, 13, e.Trace)
	b = pbwire.AppendString(b, 14, e.Reason)
	return pbwire.EndNested(b, start)
}

func decodeEvent(b []byte) (e Event, err error) {
	f := pbwire.NewReader(b)
	for f.Next() {
		switch f.Num {
		case 1:
			e.Kind = EventKind(f.Uint())
		case 2:
			e.At = int64(f.Uint())
		case 3:
			e.Generation = f.Uint32()
		case 4:
			e.Attempt = f.Uint32()
		case 5:
			e.Outcome = protocol.Outcome(f.Slice())
		case 6:
			e.Duration = int64(f.Uint())
		case 7:
			e.Worker = string(f.Slice())
		case 8:
			e.WorkerID = string(f.Slice())
		case 9:
			e.Subscription = string(f.Slice())
		case 10:
			e.Error = string(f.Slice())
		case 11:
			e.Due = int64(f.Uint())
		case 12:
			e.Actor = string(f.Slice())
		case 13:
			e.Trace = append([]byte(nil), f.Slice()...)
		case 14:
			e.Reason = protocol.Reason(f.Slice())
		}
	}
	return e, f.Err
}
