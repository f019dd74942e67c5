package protocol

// StageMessage is a message for a route of an execution.
type StageMessage struct {
	Route   string            `json:"route"`
	Data    []byte            `json:"data,omitempty"`    // base64 in JSON
	Headers map[string]string `json:"headers,omitempty"` // those of a publish
}

// StageResult is the output of one member of a join.
type StageResult struct {
	Route string `json:"route"`
	Data  []byte `json:"data"` // base64 in JSON
}

// MaxStatusItems is the maximum length of ExecutionStatus.Joins and ExecutionStatus.Failures.
const MaxStatusItems = 20

// JoinStatus describes a join: a message that is held until its members have finished. The members are the messages
// that were emitted into the join, and their descendants. An inner join counts as one member.
type JoinStatus struct {
	// Route and MessageID identify the held message. MessageID may be empty for the final stage.
	Route     string `json:"route"`
	MessageID string `json:"message_id,omitempty"`
	// Final reports that the held message is the final stage of the execution.
	Final bool `json:"final,omitempty"`
	// Pending counts the members that have neither finished nor failed, by route.
	Pending map[string]int64 `json:"pending,omitempty"`
	// Failed counts the members that wait for a redrive or a skip.
	Failed int64 `json:"failed,omitempty"`
	// Skipped counts the skipped items, including those of inner joins.
	Skipped int64 `json:"skipped,omitempty"`
	// Results counts the results so far.
	Results int64 `json:"results,omitempty"`
}

// FailureKind is the way in which an item has failed. Clients must accept unknown values.
type FailureKind string

// The values of FailedItem.Kind.
const (
	FailureDead      FailureKind = "dead"      // dead-lettered; it can be redriven while its dead letter exists
	FailureExpired   FailureKind = "expired"   // its first attempt did not start by its expiry
	FailureCancelled FailureKind = "cancelled" // cancelled or purged
	FailureLost      FailureKind = "lost"      // no service has it; the failure budget never covers it
)

// FailedItem describes a message of an execution that has ended without an acknowledgment or a replacement.
type FailedItem struct {
	MessageID string      `json:"message_id,omitempty"` // empty if it was lost with the message
	Route     string      `json:"route"`
	Kind      FailureKind `json:"kind"`
	// Error is the start of a dead letter's error text.
	Error   string `json:"error,omitempty"`
	Skipped bool   `json:"skipped,omitempty"`
	// Final reports that the item is the final stage, which cannot be skipped.
	Final bool `json:"final,omitempty"`
}
