package wire

import "time"

// QueuePauseRequest selects queues to pause or resume: one queue, the queues of a topic's
// subscribers, or those of an execution. Exactly one selector must be set. Queues that are created
// later are not affected. If no queue matches, the reply is NOT_FOUND.
type QueuePauseRequest struct {
	Queue     string `json:"queue,omitempty" audit:"queue"` // full name, such as /queue/<execution>/<route>
	Topic     string `json:"topic,omitempty" audit:"topic"`
	Execution string `json:"execution,omitempty" audit:"execution"`
	Actor     string `json:"actor,omitempty"` // identifies the requester in QueueInfo.PausedBy
}

// QueuePauseReply is the reply to QueuePauseRequest. It is sent once the change is durable.
type QueuePauseReply struct {
	Queues  int `json:"queues" audit:"queues"`          // number of selected queues
	Changed int `json:"changed" audit:"changed,always"` // those that were not in the requested state yet
}

// QueuePurgeRequest deletes the ready messages of the queues that it selects like a
// QueuePauseRequest. In-flight messages and dead letters are not affected.
type QueuePurgeRequest struct {
	Queue     string `json:"queue,omitempty" audit:"queue"`
	Topic     string `json:"topic,omitempty" audit:"topic"`
	Execution string `json:"execution,omitempty" audit:"execution"`
	Delayed   bool   `json:"delayed,omitempty" audit:"delayed"` // also delete the delayed messages
	Actor     string `json:"actor,omitempty"`
	// DryRun only counts the messages. The reply is UNSUPPORTED if a purge cannot be limited to them, as on a remote broker.
	DryRun bool `json:"dry_run,omitempty"`
	// Snapshot is from the reply to a dry run with the same selector. The purge then deletes only messages that it has counted.
	Snapshot string `json:"snapshot,omitempty"`
}

// QueuePurgeReply gives the numbers of deleted messages, which are counted as discarded.
type QueuePurgeReply struct {
	Queues  int   `json:"queues" audit:"queues"` // number of selected queues
	Ready   int64 `json:"ready" audit:"ready,always"`
	Delayed int64 `json:"delayed" audit:"delayed"`
	// Snapshot is set in the reply to a dry run.
	Snapshot string `json:"snapshot,omitempty"`
}

// Limits of PeekRequest.Limit.
const (
	DefaultPeekLimit = 10
	MaxPeekLimit     = 1000
)

// PeekRequest reads the first ready messages of a queue without changing anything.
type PeekRequest struct {
	Queue string `json:"queue"`           // full name
	Limit int    `json:"limit,omitempty"` // default DefaultPeekLimit
}

// PeekPage is the reply to PeekRequest. It has fewer messages than requested if they would not fit
// into one NATS message.
type PeekPage struct {
	Queue    string         `json:"queue"`
	Paused   bool           `json:"paused,omitempty"`
	Messages []ReadyMessage `json:"messages"`       // in delivery order
	More     bool           `json:"more,omitempty"` // further messages are ready
	// PartialReason is set if the page is short because messages inside a remote broker cannot be read.
	PartialReason string `json:"partial_reason,omitempty"`
}

// ReadyMessage is a message that is waiting for delivery.
type ReadyMessage struct {
	MessageID   string              `json:"message_id"`
	Function    string              `json:"function,omitempty"` // of a job
	Attempt     uint32              `json:"attempt"`            // attempt number of the next delivery
	Generation  uint32              `json:"generation"`
	PublishedAt time.Time           `json:"published_at,omitzero"`
	SizeBytes   int                 `json:"size_bytes"`
	Group       string              `json:"group,omitempty"`
	Priority    uint8               `json:"priority,omitempty"`
	UniqueKey   string              `json:"unique_key,omitempty"`
	ExpiresAt   time.Time           `json:"expires_at,omitzero"` // deadline for the start of the first attempt
	Headers     map[string][]string `json:"headers,omitempty"`
	// HeadersBase64 holds the exact bytes of header values that are not valid UTF-8.
	HeadersBase64 map[string][][]byte `json:"headers_base64,omitempty"`
	Payload       []byte              `json:"payload,omitempty"` // base64 in JSON
	// Truncated reports that Payload is only a prefix, because the message is too large for a reply.
	Truncated bool `json:"truncated,omitempty"`
	// ReadError is set instead of the headers and payload if the stored message is corrupt.
	ReadError string `json:"read_error,omitempty"`
}

// CancelRequest deletes a ready, delayed or running message. A message that was published to a topic
// is cancelled for every subscriber, unless Queue selects one. If there is no such message, the reply
// is NOT_FOUND, or UNSUPPORTED if it may be inside a remote broker that cannot remove it.
type CancelRequest struct {
	MessageID string `json:"message_id" audit:"message"`
	Queue     string `json:"queue,omitempty" audit:"queue"` // full name
	Actor     string `json:"actor,omitempty"`               // identifies the requester in the message's history
}

// CancelReply gives the numbers of cancelled copies of a message by their state. They are counted as
// discarded.
type CancelReply struct {
	Ready   int64 `json:"ready" audit:"ready"`
	Delayed int64 `json:"delayed" audit:"delayed"`
	Running int64 `json:"running" audit:"running"`
	// Unchecked explains, for each place that could not be searched, why a copy may remain there.
	Unchecked []string `json:"unchecked,omitempty"`
}
