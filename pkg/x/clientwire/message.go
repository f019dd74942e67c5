package clientwire

import (
	"encoding/json"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Requests that concern one message. Any router serves them, and the reply is a protocol.MessageStatus. Both are
// idempotent. The reply is NOT_FOUND if the message is not stored and its queue has kept no result for it.
const (
	SubjectMessageStatus = Prefix + "message.status" // takes a MessageStatusRequest
	SubjectMessageCancel = Prefix + "message.cancel" // takes a MessageCancelRequest
)

// MessageStatusRequest requests the status of a message.
type MessageStatusRequest struct {
	Handle string `json:"handle"` // see scope.Handle
	// WaitMs is as in ExecutionStatusRequest. If it is not 0, the reply is INVALID_ARGS unless the queue keeps results.
	WaitMs int64 `json:"wait_ms,omitempty"`
	// Payload requests protocol.MessageStatus.Payload.
	Payload bool `json:"payload,omitempty"`
}

// MessageCancelRequest cancels a message. The reply is CONFLICT if the message has succeeded or is dead.
type MessageCancelRequest struct {
	Handle string `json:"handle" audit:"message"`
	Actor  string `json:"actor,omitempty"` // self-reported; replaced by the authenticated user
}

// OutcomeProgress takes the place of the token under SubjectOutcome, in a message whose body is a Progress.
const OutcomeProgress = "progress"

// Progress reports the progress of a running delivery. It has no reply.
type Progress struct {
	Token string `json:"token"` // the last token of the delivery's reply subject
	// Value is any JSON value of at most MaxProgressBytes bytes. A larger one is ignored.
	Value json.RawMessage `json:"value"`
}

// DedupMessageID is the prefix of a deduplication ID whose rest, a UUIDv7, becomes the ID of the message. The
// producer then knows the message's handle before the publish. Never use one UUID for two different messages.
const DedupMessageID = "waybill-id:"

// StackSeparator divides the error text that a worker reports into the error and its stack. The stack is free-form
// text, such as a traceback and a chain of causes. Both together are limited to protocol.MaxErrorText.
const StackSeparator = "\n\n--- stack ---\n"

// Limits of results and progress, in bytes.
const (
	// MaxResultErrorBytes limits the reason that a worker sends instead of a result that it cannot encode.
	MaxResultErrorBytes = 1 << 10
	// MaxKeptResultBytes limits the result of a message whose queue has the option result_ttl_ms.
	MaxKeptResultBytes = 1 << 20
	// MaxResultBytes limits a result that a join or run needs, and the payload in a protocol.MessageStatus.
	MaxResultBytes = 256 << 10
	// DefaultResultMaxBytes is the default of protocol.QueueOptions.ResultMaxBytes below format level 7, which has none.
	DefaultResultMaxBytes = 256 << 20
	// ResultOverhead counts toward protocol.QueueOptions.ResultMaxBytes for each finished message.
	ResultOverhead = 200
	// MaxProgressBytes limits the JSON encoding of a handler's progress.
	MaxProgressBytes = 4 << 10
)

// DeadLetterNotice describes a dead letter that no handler's error has caused. A worker knows the others itself: it has
// rejected their messages, or has failed their last attempts before the timeout.
type DeadLetterNotice struct {
	MessageID string          `json:"message_id"`
	Queue     string          `json:"queue"` // full name
	Function  string          `json:"function,omitempty"`
	Attempt   uint32          `json:"attempt"`
	Reason    protocol.Reason `json:"reason"`
	Error     string          `json:"error"`
	Labels    protocol.Labels `json:"labels,omitempty"`
}
