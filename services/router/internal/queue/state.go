package queue

import (
	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// State is the delivery state of an entry (a stored message) in its shard. It is kept in the
// entry's OwnerTag. Its OwnerState holds the prefetched message or the delivery. Only the functions
// of this file access either.
type State uint8

// The states of an entry.
const (
	StateReady       State = iota // in its queue, without a loaded body; the state of a new entry
	StateLoading                  // ready, but its body is being loaded
	StatePrefetched               // ready, and its body is loaded
	StateInFlight                 // delivered to a worker; the result is not committed yet
	StateRecovering               // held back after a failover, because a worker may still be handling it
	StatePaused                   // delayed: held in the shard until it is due
	StateSettled                  // finished; its removal from storage is being committed
	StateUnreadable               // its body is corrupt; it stays in storage
	StateOrphaned                 // its queue's subscriber has left for good, and it cannot be dead-lettered yet
	StateAwaitingKey              // ready, but the message that it replaces may still be running
	StateJoining                  // ready, but must first be written to the end of its FIFO queue on a remote broker
)

// InFlight is the record of an unfinished delivery, which an entry holds while it is in
// StateInFlight.
type InFlight interface {
	// SpanContext returns the context of the delivery's span, which is invalid if there is none.
	SpanContext() trace.SpanContext
}

// StateOf returns e's state.
func StateOf(e *broker.Entry) State { return State(e.OwnerTag) }

// SetState sets e's state, which must not be StatePrefetched or StateInFlight.
func SetState(e *broker.Entry, s State) { setStateWith(e, s, nil) }

func setStateWith(e *broker.Entry, s State, value any) {
	e.OwnerTag = uint8(s)
	e.SetOwnerState(value)
}

// MarkInFlight puts e in StateInFlight with the delivery d.
func MarkInFlight(e *broker.Entry, d InFlight) { setStateWith(e, StateInFlight, d) }

// InFlightOf returns e's delivery and reports whether e is in StateInFlight.
func InFlightOf[D InFlight](e *broker.Entry) (D, bool) {
	d, ok := e.OwnerState().(D)
	return d, ok
}

func markPrefetched(e *broker.Entry, m *broker.Message) { setStateWith(e, StatePrefetched, m) }

// prefetchedBody returns the message of an entry in StatePrefetched, and nil for any other entry.
func prefetchedBody(e *broker.Entry) *broker.Message {
	if m, ok := e.OwnerState().(*broker.Message); ok {
		return m
	}
	return nil
}

// IsScheduled reports whether e has had no unsuccessful delivery, so that its delay is a schedule
// and not a retry backoff.
func IsScheduled(e *broker.Entry) bool { return e.Failures() == ledger.Failures{} }

// IsSuspect reports whether so many workers were lost while handling e that it may be crashing
// them.
func IsSuspect(e *broker.Entry) bool { return e.Failures().WorkerLost >= wire.SuspectThreshold }
