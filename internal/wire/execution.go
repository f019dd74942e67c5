package wire

import "time"

// ExecutionState is the lifecycle state of an execution: one run of a pipeline, with its own
// queues.
type ExecutionState string

// Execution states. An execution that was never closed is open and has no stored record.
const (
	ExecutionOpen ExecutionState = "open"
	// ExecutionClosed rejects publishes. Existing messages are still delivered and retried.
	ExecutionClosed ExecutionState = "closed"
	// ExecutionPurged rejects publishes and discards existing messages.
	ExecutionPurged ExecutionState = "purged"
	// ExecutionDeleted is a closed or purged execution that is empty. Only a tombstone remains,
	// which rejects publishes until Execution.Until.
	ExecutionDeleted ExecutionState = "deleted"
)

// TombstoneTime is how long an empty closed execution keeps rejecting publishes. Afterwards its ID
// can be reused.
const TombstoneTime = 24 * time.Hour

// ExecutionCloseRequest closes an execution. With Purge it also discards the execution's messages,
// even if the execution is already closed. The request is idempotent.
type ExecutionCloseRequest struct {
	Execution string `json:"execution" audit:"execution"`
	Purge     bool   `json:"purge,omitempty" audit:"purge"`
}

// ExecutionReopenRequest makes a closed execution accept publishes again. Discarded messages are
// not restored.
type ExecutionReopenRequest struct {
	Execution string `json:"execution" audit:"execution"`
}

// Execution describes a closed execution. Once a close request has returned, no shard accepts
// publishes for it.
type Execution struct {
	Execution string         `json:"execution"`
	State     ExecutionState `json:"state" audit:"state"`
	ClosedAt  time.Time      `json:"closed_at"`
	Until     time.Time      `json:"until,omitzero"` // for ExecutionDeleted, when the ID can be reused
	// Remaining is the number of messages left in all services. It is set only in the reply to a
	// close request.
	Remaining int64 `json:"remaining,omitempty" audit:"remaining"`
	// PartialReason, if set, explains why Remaining may be too low: a broker that holds messages is
	// unavailable.
	PartialReason string `json:"partial_reason,omitempty"`
}

// ExecutionsRequest lists up to Limit executions (default 1,000) in ID order, starting after After.
type ExecutionsRequest struct {
	After string `json:"after,omitempty"`
	Limit int    `json:"limit,omitempty"`
}

// ExecutionsPage is a page of the closed executions in the registry.
type ExecutionsPage struct {
	Executions []Execution `json:"executions"`
	More       bool        `json:"more,omitempty"`
}

// ExecutionCountsPage holds per-execution counts for the shards that one router, retry or DLQ
// instance owns.
type ExecutionCountsPage struct {
	ShardCoverage
	Instance   string            `json:"instance"`
	Executions []ExecutionCounts `json:"executions"`
	More       bool              `json:"more,omitempty"`
}

// ExecutionCounts holds totals over an execution's queues. Counts from different services can be
// summed, except for Queues.
type ExecutionCounts struct {
	Execution     string `json:"execution"`
	Queues        int64  `json:"queues"`
	Ready         int64  `json:"ready"`
	InFlight      int64  `json:"in_flight"`
	Delayed       int64  `json:"delayed"`
	Dead          int64  `json:"dead"`
	PartialReason string `json:"partial_reason,omitempty"` // set if an unavailable broker makes the counts incomplete
	InHandover    int64  `json:"in_handover"`
	Bytes         int64  `json:"bytes"`
	Consumers     int64  `json:"consumers"`
}

// CloseRequest sends an execution's new state to the owner of a shard. The owner replies after
// committing the state. The request is idempotent.
type CloseRequest struct {
	Execution string         `json:"execution"`
	State     ExecutionState `json:"state"`           // open, closed or purged
	Until     int64          `json:"until,omitempty"` // tombstone expiry in Unix nanoseconds; 0 if not yet known
	Delete    bool           `json:"delete,omitempty"`
	// ClosedAt is Execution.ClosedAt in Unix nanoseconds, and identifies one closing of the execution.
	// If a request with the state open sets ClosedAt and Until, the shard returns CONFLICT for the close
	// and purge requests of that closing until then.
	ClosedAt int64 `json:"closed_at,omitempty"`
	// FailedReopens counts the execution's failed reopenings since ClosedAt. A reopened shard returns
	// CONFLICT only if the count is at most that of the reopen request, so that the registry can close
	// the shard again after a failed reopening.
	FailedReopens int `json:"failed_reopens,omitempty"`
}

// CloseReply describes an execution's remaining contents in one shard.
type CloseReply struct {
	Live    int64  `json:"live"`    // messages, including those being transferred to another service
	Queues  int64  `json:"queues"`  // queues not yet deleted
	Arrived uint64 `json:"arrived"` // messages received since the shard was loaded or the execution closed
	Epoch   uint64 `json:"epoch"`   // epoch of the shard's owner
	// PartialReason, if set, explains why the number of messages is unknown. Live is then at least
	// 1.
	PartialReason string `json:"partial_reason,omitempty"`
}
