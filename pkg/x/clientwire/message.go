package clientwire

import "encoding/json"

// Requests that concern one message. Any router serves them, and the reply is a protocol.MessageStatus. Both are
// idempotent. The reply is NOT_FOUND if the message is not stored and its queue has kept no result for it.
const (
	SubjectMessageStatus = Prefix + "message.status" // takes a MessageStatusRequest
	SubjectMessageCancel = Prefix + "message.cancel" // takes a MessageCancelRequest
)

// MessageStatusRequest requests the status of a message.
type MessageStatusRequest struct {
	Handle string `json:"handle"` // see scope.Handle
	// WaitMs is as in ExecutionStatusRequest. If it is not 0, the reply is UNSUPPORTED unless the queue keeps results.
	WaitMs int64 `json:"wait_ms,omitempty"`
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
	// Value is any JSON value of at most protocol.MaxProgressBytes bytes. A larger one is ignored.
	Value json.RawMessage `json:"value"`
}
