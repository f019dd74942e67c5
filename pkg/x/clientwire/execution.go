package clientwire

import (
	"encoding/json"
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
	// SubjectExecutionSignal takes an ExecutionSignalRequest. The reply is NOT_FOUND for an unknown execution.
	SubjectExecutionSignal = Prefix + "execution.signal."
)

// MaxExecutionWait is the longest time for which a router holds back a status.
const MaxExecutionWait = 10 * time.Second

// HeaderPrefer with the value PreferMinimal (RFC 7240) lets a router shorten the status of a running execution after a
// start request, and that of a succeeded one after a request for its result. Such a status has only Execution, State,
// Finished, StartedAt and Result. It is a header because older routers refuse unknown fields.
const (
	HeaderPrefer  = "Prefer"
	PreferMinimal = "return=minimal"
)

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

// MaxEndingBytes limits the data and headers of an Ending's two messages together.
const MaxEndingBytes = 32 << 10

// Ending holds the messages with which an execution ends. Neither can have a delay, an expiry, a deduplication id, a
// unique key or a once key.
type Ending struct {
	// Final is the final stage. It runs after all other messages have succeeded or were skipped, and reads their results.
	// Its own result is that of the execution.
	Final *protocol.StageMessage `json:"final,omitempty"`
	// OnEnd is stored once for each outcome of the execution, even if the quotas are full.
	OnEnd *protocol.EndJob `json:"on_end,omitempty"`
}

// ExecutionStartRequest creates a running execution with all of its input, in one commit. Two requests are equal if they
// differ only in their trace context.
type ExecutionStartRequest struct {
	Ending
	// Input may be empty.
	Input []protocol.StageMessage `json:"input,omitempty"`
	// DeadlineMs is the time from the start after which a running execution is cancelled. The default is no limit.
	DeadlineMs int64 `json:"deadline_ms,omitempty"`
	// ResumableMs is how long a redrive or a skip can resume the execution after each failure. The default is seven days.
	ResumableMs int64 `json:"resumable_ms,omitempty"`
	// RetentionMs is how long the id, input and result are kept after the end. The default is 24 hours.
	RetentionMs int64 `json:"retention_ms,omitempty"`
	// Labels are added to each message of the execution. The default is those of the first input message that has any.
	Labels protocol.Labels `json:"labels,omitempty"`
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
	// DryRun, with All, only counts the items. The reply has Skippable and Snapshot.
	DryRun bool `json:"dry_run,omitempty"`
	// Snapshot, with All, limits the skip to the items that a dry run has counted.
	Snapshot string `json:"snapshot,omitempty"`
}

// ExecutionCloseRequest declares that an open execution has all of its input. The reply is CONFLICT if the request has an
// Ending, and the execution is not open and was not closed with an equal one.
//
// An open execution keeps results only for the stages of applications. If another route has acknowledged a message, the
// final stage therefore gets no HeaderResults.
type ExecutionCloseRequest struct {
	Ending
	// WaitMs is as in ExecutionStatusRequest.
	WaitMs int64 `json:"wait_ms,omitempty"`
}

// The limits of a signal's value and id.
const (
	MaxSignalBytes   = 16 << 10
	MaxSignalIDBytes = 256
)

// HeaderRequestID holds a random value that all copies of one ExecutionSignalRequest share. The mesh then gives a copy the
// reply of the original, and does not take it for a second call.
const HeaderRequestID = "X-Waybill-Request-Id"

// ExecutionSignalRequest sends a signal, which the execution keeps until a wait takes it; see HeaderSignal. Name and ID
// identify the signal. A repetition changes nothing, for as long as the execution's summary is kept.
//
// The reply is CONFLICT if the signal has another value, or if the execution has ended for good. It is also CONFLICT if
// the signal has no ID and was taken, and another message waits for its name.
type ExecutionSignalRequest struct {
	// Name has 1 to 128 bytes of printable ASCII, without spaces.
	Name string `json:"name"`
	// Value is any JSON value except null. The default is true.
	Value json.RawMessage `json:"value,omitempty"`
	// ID distinguishes the signals of one name, and has at most MaxSignalIDBytes.
	ID string `json:"id,omitempty"`
	// Replace corrects the value of the signal, and runs its message again. The reply is CONFLICT unless that message is
	// a dead letter or was handed back.
	Replace bool   `json:"replace,omitempty"`
	Actor   string `json:"actor,omitempty"` // self-reported; replaced by the authenticated user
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
	// running execution accepts only such publishes. The header is not stored.
	HeaderParent = "Waybill-Parent"
	// HeaderState, with the value "true", marks a follow-up that is no message. Its body becomes the
	// protocol.ExecutionStatus.StateValue. Its route must be that of the delivery, and the last one applies.
	HeaderState = "Waybill-State"
)

// VerbResend is the verb under SubjectWorker on which a worker receives a ResendRequest. The worker does not reply.
const VerbResend = "resend"

// ResendRequest makes a worker send again the outcomes that it has reported with CompletedDelivery.FollowUps.
type ResendRequest struct {
	Shard  string   `json:"shard"`
	Tokens []string `json:"tokens"`
}

// FirstRoute returns the route that determines the execution's application: that of the first input message, or else
// that of the final stage. It returns "" if q has neither.
func (q *ExecutionStartRequest) FirstRoute() string {
	switch {
	case len(q.Input) > 0:
		return q.Input[0].Route
	case q.Final != nil:
		return q.Final.Route
	default:
		return ""
	}
}
