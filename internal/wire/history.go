package wire

import (
	"encoding/json"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// HistoryRequest searches a service's log for a message.
type HistoryRequest struct {
	MessageID string `json:"message_id"`
}

// HistoryReply is the reply to HistoryRequest.
type HistoryReply struct {
	Service string `json:"service"`
	// Since is the time of the oldest commit in the log. Messages that ended earlier may no longer
	// be found.
	Since     time.Time `json:"since,omitzero"`
	Histories []History `json:"histories"`
	// Filtered lists the topic subscriptions whose filters excluded the message.
	Filtered []FilteredSubscription `json:"filtered,omitempty"`
}

// FilteredSubscription is a subscription that existed when a message was published to its topic and
// whose filter did not match.
type FilteredSubscription struct {
	Queue        string          `json:"queue"`
	Subscription string          `json:"subscription"`
	Worker       string          `json:"worker"` // worker name
	WorkerID     string          `json:"worker_id"`
	Filters      json.RawMessage `json:"filters"`
}

// History is the record of one message in one queue, as found in a ledger (the log of one shard).
type History struct {
	Ledger       string          `json:"ledger"`
	Key          uint64          `json:"key"` // identifies the message within the ledger
	Queue        string          `json:"queue"`
	PublishedAt  time.Time       `json:"published_at"`
	Publisher    string          `json:"publisher,omitempty"` // self-reported name
	SizeBytes    int             `json:"size_bytes"`
	Group        string          `json:"group,omitempty"`
	Priority     uint8           `json:"priority,omitempty"`
	UniqueKey    string          `json:"unique_key,omitempty"`
	Traceparent  string          `json:"traceparent,omitempty"` // as published
	ExpiresAt    time.Time       `json:"expires_at,omitzero"`   // applies only until the first attempt
	Attempt      uint32          `json:"attempt"`               // attempt number of the next delivery
	Generation   uint32          `json:"generation"`
	WorkerLost   uint32          `json:"worker_lost,omitempty"`
	Incomplete   uint32          `json:"incomplete,omitempty"`
	Due          time.Time       `json:"due,omitzero"`
	LastFailure  time.Time       `json:"last_failure,omitzero"`
	Reason       protocol.Reason `json:"reason,omitempty"`
	Error        string          `json:"error,omitempty"`
	Stack        string          `json:"stack,omitempty"`        // of Error; see clientwire.StackSeparator
	Subscription string          `json:"subscription,omitempty"` // subscription of the last failed delivery

	AcceptedAt time.Time `json:"accepted_at,omitzero"` // arrival in this ledger; zero if before the start of the log
	Dest       string    `json:"dest,omitempty"`       // ledger to which the message was or is being transferred
	DecidedAt  time.Time `json:"decided_at,omitzero"`
	EndedAt    time.Time `json:"ended_at,omitzero"` // zero while this ledger owns the message
	// FinalState is the name of the counter that recorded the message's end, such as acknowledged
	// or discarded. It is empty if the message was transferred to Dest or the state was not
	// recorded.
	FinalState string `json:"final_state,omitempty"`
	// Worker and WorkerID identify the worker that acknowledged the message, and TookMs is the time
	// from delivery to acknowledgment. They are empty if not recorded.
	Worker   string `json:"worker,omitempty"`
	WorkerID string `json:"worker_id,omitempty"`
	TookMs   int64  `json:"took_ms,omitempty"`

	// State and BrokerQueue are set for a message on a remote broker. BrokerQueue names the
	// broker's queue that holds it.
	State       string `json:"state,omitempty"`
	BrokerQueue string `json:"broker_queue,omitempty"`

	Events        []HistoryEvent `json:"events"` // oldest first
	OmittedEvents uint64         `json:"omitted_events,omitempty"`
}

// Values of HistoryEvent.Kind.
const (
	EventAttempt  = "attempt"  // a delivery that was not acknowledged
	EventRedriven = "redriven" // redriven from the dead-letter queue
	EventReleased = "released" // released before its due time
	EventDiverted = "diverted" // dead-lettered along with another message of its FIFO group
	EventEdited   = "edited"   // the payload of the dead letter was edited

	EventCancelled    = "cancelled"     // deleted by HistoryEvent.Actor before it was handled
	EventReplaced     = "replaced"      // deleted because the message HistoryEvent.ReplacedBy has the same unique key
	EventExpired      = "expired"       // discarded because its first attempt did not start in time
	EventDeadLettered = "dead_lettered" // moved to the dead-letter queue for HistoryEvent.Reason
)

// HistoryEvent is one event in a message's history.
type HistoryEvent struct {
	Kind         string           `json:"kind"`
	At           time.Time        `json:"at"`
	Generation   uint32           `json:"generation"`
	Attempt      uint32           `json:"attempt"`
	Outcome      protocol.Outcome `json:"outcome,omitempty"`
	Reason       protocol.Reason  `json:"reason,omitempty"`
	TookMs       int64            `json:"took_ms,omitempty"`
	Worker       string           `json:"worker,omitempty"`
	WorkerID     string           `json:"worker_id,omitempty"`
	Subscription string           `json:"subscription,omitempty"`
	Error        string           `json:"error,omitempty"` // may be truncated
	Due          time.Time        `json:"due,omitzero"`    // earliest redelivery
	Actor        string           `json:"actor,omitempty"`
	ReplacedBy   string           `json:"replaced_by,omitempty"` // message ID
	TraceID      string           `json:"trace_id,omitempty"`
	SpanID       string           `json:"span_id,omitempty"`
}

// VerbEntry reads a message's current state from a router shard: EntryRequest → EntryState.
const VerbEntry = "entry"

// EntryRequest reads the current state of a message in a router shard.
type EntryRequest struct {
	Key uint64 `json:"key"` // the message's key in the shard, from History.Key
}

// EntryState is the current state of a message in a router shard.
type EntryState struct {
	State     string    `json:"state"`            // a State constant; empty if the message is gone
	Worker    string    `json:"worker,omitempty"` // worker that has the delivery
	WorkerID  string    `json:"worker_id,omitempty"`
	Since     time.Time `json:"since,omitzero"`     // start of the current state
	Due       time.Time `json:"due,omitzero"`       // end of the pause, for StatePaused
	Requeued  int       `json:"requeued,omitempty"` // requeues under the shard's current owner
	Consumers int       `json:"consumers"`          // consumers of the queue
}

// Message states.
const (
	StateReady      = "ready"      // awaiting its turn and a consumer with capacity
	StateInFlight   = "in_flight"  // delivered and not yet settled
	StateDeciding   = "deciding"   // the delivery ended and the next action is pending
	StateRecovering = "recovering" // after a failover, waiting for workers to report the deliveries they hold
	StatePaused     = "paused"     // held in its queue until it is due
	StateUnreadable = "unreadable"
	StateInHandover = "in_handover" // being transferred to another service
	StateDelayed    = "delayed"     // awaiting a retry or scheduled time
	StateDead       = "dead"
	StateEnded      = "ended"

	StateAwaitingKey = "awaiting_key" // ready, but the message that it replaces is still in flight
)
