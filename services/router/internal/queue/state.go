package queue

import (
	"fmt"
	"math"

	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/invariant"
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

// predecessors is the life cycle of an entry. For each state, it holds the states from which an entry may enter it, as
// a bit set. The usual path is:
//
//	Ready → Loading → Prefetched → InFlight → Ready → Settled
//
// An entry whose body is in memory skips Loading and Prefetched. Ready is also the intermediate state of an entry that
// one component has released and the next one has not taken yet. Settled is not final, because the write that moves an
// entry to another store can fail.
var predecessors = [...]uint16{
	StateReady:       math.MaxUint16, // any state
	StateLoading:     setOf(StateReady),
	StatePrefetched:  setOf(StateLoading),
	StateUnreadable:  setOf(StateLoading),
	StateRecovering:  setOf(StateReady),
	StateAwaitingKey: setOf(StateReady),
	StateOrphaned:    setOf(StateReady, StateOrphaned),
	StateJoining:     setOf(StateReady, StateJoining, StateSettled),
	StatePaused:      setOf(StateReady, StatePaused, StateJoining, StateSettled),
	StateInFlight:    setOf(StateReady, StatePrefetched, StateRecovering, StatePaused),
	StateSettled:     setOf(StateReady, StatePrefetched, StateInFlight, StatePaused, StateOrphaned, StateJoining, StateSettled),
}

func setOf(states ...State) (set uint16) {
	for _, s := range states {
		set |= 1 << s
	}
	return set
}

func transition(e *broker.Entry, to State, value any) {
	if invariant.IsEnabled() && predecessors[to]&setOf(StateOf(e)) == 0 {
		invariant.Fail(fmt.Errorf("invalid transition of entry %d from state %d to state %d", e.Key, StateOf(e), to))
	}
	e.OwnerTag = uint8(to)
	e.SetOwnerState(value)
}

// MarkReady drops e's prefetched body or its delivery. It does not add e to its queue.
func MarkReady(e *broker.Entry) { transition(e, StateReady, nil) }

// MarkInFlight records that e has the unfinished delivery d.
func MarkInFlight(e *broker.Entry, d InFlight) { transition(e, StateInFlight, d) }

// MarkSettled records that e is leaving its store, so that it is neither delivered nor discarded.
func MarkSettled(e *broker.Entry) { transition(e, StateSettled, nil) }

// MarkOrphaned records that e has no subscriber and waits until the DLQ shards are known.
func MarkOrphaned(e *broker.Entry) { transition(e, StateOrphaned, nil) }

// MarkJoining records that e waits for a position in its FIFO queue on a remote broker.
func MarkJoining(e *broker.Entry) { transition(e, StateJoining, nil) }

// The remaining transitions are private, because this package counts or lists the entries in their states.

func markPrefetched(e *broker.Entry, m *broker.Message) { transition(e, StatePrefetched, m) }
func markLoading(e *broker.Entry)                       { transition(e, StateLoading, nil) }
func markUnreadable(e *broker.Entry)                    { transition(e, StateUnreadable, nil) }
func markRecovering(e *broker.Entry)                    { transition(e, StateRecovering, nil) }
func markPaused(e *broker.Entry)                        { transition(e, StatePaused, nil) }
func markAwaitingKey(e *broker.Entry)                   { transition(e, StateAwaitingKey, nil) }

// InFlight is the record of an unfinished delivery, which an entry holds while it is in
// StateInFlight.
type InFlight interface {
	// SpanContext returns the context of the delivery's span, which is invalid if there is none.
	SpanContext() trace.SpanContext
}

// StateOf returns e's state.
func StateOf(e *broker.Entry) State { return State(e.OwnerTag) }

// InFlightOf returns e's delivery and reports whether e is in StateInFlight.
func InFlightOf[D InFlight](e *broker.Entry) (D, bool) {
	d, ok := e.OwnerState().(D)
	return d, ok
}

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
