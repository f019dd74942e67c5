package clientwire

import (
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Requests that concern one execution. Each subject is followed by <execution id>, and any router serves it. The
// reply is a protocol.ExecutionStatus. The requests are idempotent, except for a skip of all failed items.
const (
	// SubjectExecutionStatus takes an ExecutionStatusRequest. The reply is NOT_FOUND if the execution has never
	// had a message and is not closed, or its summary has expired.
	SubjectExecutionStatus = Prefix + "execution.status."
	// SubjectExecutionClose takes an ExecutionCloseRequest. The reply is NOT_FOUND for an unknown execution.
	SubjectExecutionClose = Prefix + "execution.close."
	// SubjectExecutionCancel takes an ExecutionCancelRequest. The reply is CONFLICT if the execution has succeeded.
	SubjectExecutionCancel = Prefix + "execution.cancel."
	// SubjectExecutionStart takes an ExecutionStartRequest. The reply is CONFLICT if the execution exists and was not
	// started by an equal request.
	SubjectExecutionStart = Prefix + "execution.start."
	// SubjectExecutionSkip takes an ExecutionSkipRequest.
	SubjectExecutionSkip = Prefix + "execution.skip."
)

// MaxExecutionWait is the longest time for which a router holds back a status.
const MaxExecutionWait = 10 * time.Second

// ExecutionStatusRequest requests the status of an execution.
type ExecutionStatusRequest struct {
	// WaitMs delays the reply until the status is Finished, for at most this long. It must not exceed
	// MaxExecutionWait. A client that waits longer renews its request.
	WaitMs int64 `json:"wait_ms,omitempty"`
	// Input requests the fields Input and Final of the status, and Result its Result. At most one may be set, so that
	// the reply fits into one NATS message.
	Input  bool `json:"input,omitempty"`
	Result bool `json:"result,omitempty"`
}

// MaxInputBytes limits ExecutionStartRequest.Input. Each message counts like a follow-up; see frame.FollowUp.Size.
const MaxInputBytes = 512 << 10

// ExecutionStartRequest creates a closed execution with all of its input, in one commit. Two requests are equal if they
// differ only in their trace context.
type ExecutionStartRequest struct {
	// Input may be empty.
	Input []protocol.StageMessage `json:"input,omitempty"`
	// Final is the final stage: the message of the outermost join. It has the limits of a Completion.
	Final *protocol.StageMessage `json:"final,omitempty"`
	// DeadlineMs is the time from the start after which a running execution is cancelled. The default is no limit.
	DeadlineMs int64 `json:"deadline_ms,omitempty"`
	// MaxFailed is the number of failed items that are skipped without an operator. The default is 0.
	MaxFailed int64 `json:"max_failed,omitempty"`
	// RetentionMs is how long the id, input and result are kept after the end. The default is 24 hours.
	RetentionMs int64 `json:"retention_ms,omitempty"`
	// RerunOf names an execution whose stored request is used instead. No other field may then be set.
	RerunOf string `json:"rerun_of,omitempty"`
}

// ExecutionSkipRequest lets an execution continue without failed items. Either MessageIDs or All must be set.
type ExecutionSkipRequest struct {
	// MessageIDs selects up to 1,000 items. The reply is CONFLICT, and nothing is skipped, if one of them is the final
	// stage or has not failed. An item that is already skipped is accepted.
	MessageIDs []string `json:"message_ids,omitempty"`
	// All selects every failed item except the final stage.
	All   bool   `json:"all,omitempty"`
	Actor string `json:"actor,omitempty"` // self-reported; replaced by the authenticated user
}

// ExecutionCloseRequest closes an execution. The reply is CONFLICT if the request has a completion message and the
// execution was already closed without that message, or cancelled.
type ExecutionCloseRequest struct {
	Completion *Completion `json:"completion,omitempty"`
	// WaitMs is as in ExecutionStatusRequest.
	WaitMs int64 `json:"wait_ms,omitempty"`
}

// MaxCompletionBytes limits the data and headers of a Completion.
const MaxCompletionBytes = 32 << 10

// Completion is a message that is published once, when all other messages of a closed execution have succeeded.
// Either Route, or Queue and Function, must be set.
type Completion struct {
	Route     string `json:"route,omitempty"` // of the execution, which ends only after this message
	Queue     string `json:"queue,omitempty"` // a named queue
	Function  string `json:"function,omitempty"`
	Namespace string `json:"namespace,omitempty"` // of Function; the default is protocol.DefaultNamespace
	Data      []byte `json:"data,omitempty"`      // must be JSON for a named queue
	// Headers are those of a publish. A schedule, an expiry, a deduplication id and a unique key are refused.
	Headers map[string]string `json:"headers,omitempty"`
	// Always also publishes the message if the execution fails and, for a named queue, if it is cancelled.
	Always bool `json:"always,omitempty"`
}

// ExecutionCancelRequest cancels an execution and discards its messages. The reply waits a few seconds for their
// deletion, which continues in the background if it has DeletionPending.
type ExecutionCancelRequest struct {
	Actor string `json:"actor,omitempty"` // self-reported; replaced by the authenticated user
}

// Headers with which a worker links messages to a delivery.
const (
	// HeaderFollowUps, with any value that is not empty, marks an acknowledgment whose body is a frame of follow-ups
	// (see frame.AppendFollowUp).
	HeaderFollowUps = "Waybill-Follow-Ups"
	// HeaderParent holds the token of a running delivery, in a publish to the execution of that delivery. A
	// closed execution accepts only such publishes. The header is not stored.
	HeaderParent = "Waybill-Parent"
)

// VerbResend is the verb under SubjectWorker on which a worker receives a ResendRequest. The worker does not reply.
const VerbResend = "resend"

// ResendRequest makes a worker send again the outcomes that it has reported with CompletedDelivery.FollowUps.
type ResendRequest struct {
	Shard  string   `json:"shard"`
	Tokens []string `json:"tokens"`
}
