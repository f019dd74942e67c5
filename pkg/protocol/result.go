package protocol

import (
	"encoding/json"
	"time"
)

// minResultMaxBytes is the lowest QueueOptions.ResultMaxBytes. It holds at least one result of any size.
const minResultMaxBytes = 1 << 20

// MessageState is the state of a message in a MessageStatus. Clients must accept unknown values.
type MessageState string

// The states of a message that has not finished.
const (
	MessageReady   MessageState = "ready"   // waiting for a worker
	MessageDelayed MessageState = "delayed" // waiting for its scheduled time or its next attempt
	MessageRunning MessageState = "running"
	// MessagePending is ready, delayed or running. It applies inside a remote broker, and briefly after a failover.
	MessagePending MessageState = "pending"
	// MessageUnknown may be pending inside a remote broker, or may have finished without a kept result.
	MessageUnknown MessageState = "unknown"
)

// The states of a finished message. Only a redrive makes a dead one run again.
const (
	MessageSucceeded MessageState = "succeeded"
	MessageDead      MessageState = "dead"      // dead-lettered
	MessageCancelled MessageState = "cancelled" // deleted by a cancellation, a purge, its expiry or a replacement
)

// ReasonExpired is the MessageStatus.Reason of a message whose first attempt did not start by its expiry.
const ReasonExpired Reason = "expired"

// MessageStatus is the state of a job or of a message to a route, with its result once it has finished.
type MessageStatus struct {
	Handle    string       `json:"handle"`
	MessageID string       `json:"message_id"`
	Queue     string       `json:"queue" audit:"queue"` // the full name, such as /jobs/emails
	State     MessageState `json:"state"`
	// Finished reports whether State is MessageSucceeded, MessageDead or MessageCancelled.
	Finished bool `json:"finished"`
	// Attempt is the number of the running, next or last attempt, from 1. It is 0 if unknown.
	Attempt uint32 `json:"attempt,omitempty"`
	// Due is when a delayed message becomes ready.
	Due time.Time `json:"due,omitzero"`
	// StartedAt is the start of the running attempt, or of the last attempt of a delayed, dead or succeeded message. For an
	// attempt that outlasts a failover, it is when the worker reported the attempt to the new router.
	StartedAt time.Time `json:"started_at,omitzero"`
	// Progress is the latest value from the running handler. It is not stored, so a failover resets it.
	Progress json.RawMessage `json:"progress,omitempty"`
	// Payload is the data of the message, if it was requested. It is base64 in JSON. It is nil if it exceeds 256 KiB,
	// if the message is waiting inside a remote broker, and once the message has succeeded or was deleted.
	Payload []byte `json:"payload,omitzero"`
	// FinishedAt is when the message finished. KeptUntil is when its result expires, unless a byte limit evicts it first.
	FinishedAt time.Time `json:"finished_at,omitzero"`
	KeptUntil  time.Time `json:"kept_until,omitzero"`
	// Result is the output of the handler that succeeded. It is base64 in JSON.
	Result []byte `json:"result,omitempty"`
	// ResultError explains why the output of a handler that succeeded was not kept, for example because its attempt
	// started before the queue kept results.
	ResultError string `json:"result_error,omitempty"`
	// Reason is the dead-letter reason of a dead message, or ReasonExpired. It is ReasonIncompatible for a ready message
	// that waits for a worker that can decode it, and Error then describes the latest refusal.
	Reason Reason `json:"reason,omitempty"`
	// Error and Stack describe the last attempt of a delayed or dead message, as in a DeadLetter.
	Error string `json:"error,omitempty"`
	Stack string `json:"stack,omitempty"`
	// FailedAttempts lists the latest 30 or so failed attempts since the last redrive, oldest first. It is empty while the
	// message waits inside a remote broker. It can be incomplete if a failover happened during the last attempt.
	FailedAttempts []FailedAttempt `json:"failed_attempts,omitempty"`
}

// FailedAttempt is an attempt with the outcome Failed, Timeout or Rejected.
type FailedAttempt struct {
	Attempt uint32  `json:"attempt"`
	Outcome Outcome `json:"outcome"`
	Error   string  `json:"error,omitempty"` // the first 256 bytes, without the stack
}

// Err returns nil unless the message has finished without a result. The error is FUNCTION_FAILED for a dead message,
// CONFLICT for a cancelled one, and PAYLOAD_TOO_LARGE if there is a ResultError.
func (s *MessageStatus) Err() error {
	switch {
	case s.State == MessageDead:
		return Errorf(CodeFunctionFailed, "message %s was dead-lettered (%s): %s", s.MessageID, s.Reason, s.Error)
	case s.State == MessageCancelled && s.Reason == ReasonExpired:
		return Errorf(CodeConflict, "message %s expired before its first attempt", s.MessageID)
	case s.State == MessageCancelled:
		return Errorf(CodeConflict, "message %s was cancelled", s.MessageID)
	case s.ResultError != "":
		return Errorf(CodePayloadTooLarge, "message %s succeeded, but %s", s.MessageID, s.ResultError)
	default:
		return nil
	}
}
