package protocol

import (
	"bytes"
	"encoding/json"
	"strings"
	"time"
)

// ExecutionState is the lifecycle state of an execution: one run of a pipeline, with its own queues.
type ExecutionState string

// The states of an execution. Only an open execution accepts publishes from outside its handlers.
const (
	// ExecutionOpen is the state from the first message until the execution is closed or cancelled.
	ExecutionOpen ExecutionState = "open"
	// ExecutionRunning means that the execution has all of its input, and has messages or awaited signals left.
	ExecutionRunning ExecutionState = "running"
	// ExecutionSucceeded means that every message was acknowledged, replaced or skipped. It is final.
	ExecutionSucceeded ExecutionState = "succeeded"
	// ExecutionFailed means that only failed items and messages that wait for them remain, or that the execution is
	// Abandoned. A redrive or a skip returns it to ExecutionRunning.
	ExecutionFailed ExecutionState = "failed"
	// ExecutionCancelled means that all messages are discarded. It is final.
	ExecutionCancelled ExecutionState = "cancelled"
)

// HasEnded reports whether s is an outcome: succeeded, failed or cancelled.
func (s ExecutionState) HasEnded() bool {
	return s == ExecutionSucceeded || s == ExecutionFailed || s == ExecutionCancelled
}

// EndReason is why an execution has failed or was cancelled. Clients must accept unknown values.
type EndReason string

// The values of ExecutionStatus.Reason.
const (
	EndFailedItems EndReason = "failed_items" // failed items were not skipped
	EndQuota       EndReason = "quota"        // its own size prevents all progress
	EndDeadline    EndReason = "deadline"     // it was cancelled at its deadline
	EndRequested   EndReason = "requested"    // a client cancelled it
)

// The further reasons for which a job is cancelled. The reason of a failed job is the Reason of its dead letter.
const (
	EndExpired  EndReason = "expired"  // it had not started by its expiry
	EndReplaced EndReason = "replaced" // a newer job took its unique key
)

// RunEnd is the JSON payload of an on_end job, which the mesh stores each time an execution or a job reaches an
// outcome. One that has failed reaches another after a redrive. Clients must accept unknown fields.
type RunEnd struct {
	ID string `json:"id"` // of the execution, or the message id of the job
	// Job is the function of the job that has ended. It is empty for an execution.
	Job     string         `json:"job,omitempty"`
	Outcome ExecutionState `json:"outcome"` // succeeded, failed or cancelled
	// Reason and Cause are those of ExecutionStatus, or the reason and the error of a job. They are empty for a success.
	Reason EndReason `json:"reason,omitempty"`
	Cause  string    `json:"cause,omitempty"`
	// Sequence is 1 for the first outcome, 2 for the second, and so on. Jobs can run in any order, so a
	// handler should ignore a number below the highest that it has recorded.
	Sequence int64 `json:"sequence"`
	// UntakenSignals is the number of signals that no wait has taken or read. ExecutionStatus has their names.
	UntakenSignals int64 `json:"untaken_signals,omitempty"`
}

// EndReport is the whole payload of an on_end job.
type EndReport struct {
	RunEnd
	// Args is EndJob.Args.
	Args json.RawMessage `json:"args,omitempty"`
}

// Encode returns r as JSON, without escapes that would enlarge Args.
func (r *EndReport) Encode() []byte {
	var b bytes.Buffer
	encoder := json.NewEncoder(&b)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(r) //nolint:errchkjson // Args comes from a valid JSON document
	return bytes.TrimSpace(b.Bytes())
}

// HeaderOnEnd holds an EndJob as JSON, in the publish of a job. That job must be in the same application and namespace.
const HeaderOnEnd = "Waybill-On-End"

// MaxOnEndBytes limits the value of HeaderOnEnd.
const MaxOnEndBytes = 4 << 10

// ParseOnEnd parses a value of HeaderOnEnd. It returns LIMIT_EXCEEDED or INVALID_ARGS.
func ParseOnEnd(text string) (*EndJob, error) {
	if len(text) > MaxOnEndBytes {
		return nil, Errorf(CodeLimitExceeded, "the on_end job in the header %s has %d bytes, and exceeds the limit of %d: pass a reference as its argument", HeaderOnEnd, len(text), MaxOnEndBytes)
	}
	job, decoder := new(EndJob), json.NewDecoder(strings.NewReader(text))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(job); err != nil || !json.Valid([]byte(text)) || job.Queue == "" || job.Function == "" {
		return nil, Errorf(CodeInvalidArgs, `invalid %s %.100q: send a JSON object with queue, function and optional args, such as {"queue":"shop.ended","function":"shop.ended"}`, HeaderOnEnd, text)
	}
	return job, nil
}

// EndJob names the job that receives a RunEnd.
type EndJob struct {
	Queue     string `json:"queue"` // a named queue, which must be defined
	Function  string `json:"function"`
	Namespace string `json:"namespace,omitempty"` // of Function; the default is DefaultNamespace
	// Headers are those of a publish. A delay, an expiry, a deduplication id and a unique key are refused.
	Headers map[string]string `json:"headers,omitempty"`
	// Args is any JSON value, which the job receives as EndReport.Args. A queue can group by a field of it.
	Args json.RawMessage `json:"args,omitempty"`
}

// StageProgress is the latest progress that a running handler of an execution has reported.
type StageProgress struct {
	Route     string          `json:"route"`
	MessageID string          `json:"message_id"`
	Value     json.RawMessage `json:"value"`
}

// MaxStatusProgress is the maximum length of ExecutionStatus.Progress.
const MaxStatusProgress = 10

// MaxStateBytes limits ExecutionStatus.StateValue.
const MaxStateBytes = 1 << 10

// WaitReason is what an execution waits for. Clients must accept unknown values.
type WaitReason string

// The values of ExecutionStatus.WaitsFor.
const (
	WaitWorker WaitReason = "worker" // a route has ready messages and no worker
	WaitBroker WaitReason = "broker" // a remote broker is unavailable or refuses messages
	WaitPause  WaitReason = "pause"  // an operator has paused a route
	WaitRate   WaitReason = "rate"   // a rate limit delays a route
	WaitSignal WaitReason = "signal" // see ExecutionStatus.Signals
	WaitRoom   WaitReason = "room"   // other executions hold the memory or storage that it needs

	// WaitConcurrency means that a route has reached its queue_concurrency, group_concurrency or run_concurrency.
	WaitConcurrency WaitReason = "concurrency"
)

// SignalCounts counts an execution's signals by name. It has at most MaxStatusItems names.
type SignalCounts map[string]int64

// AwaitedSignal describes a message that is held until a signal. A message that waits for several has one for each.
type AwaitedSignal struct {
	Name  string `json:"name"`
	Route string `json:"route"` // of the held message
	// Deadline is when the message is released without the signal. It is zero if the wait has no timeout.
	Deadline time.Time `json:"deadline,omitzero"`
}

// MaxStatusRoutes is the maximum length of ExecutionStatus.Routes.
const MaxStatusRoutes = 64

// ExecutionStatus describes the progress of an execution, and is its summary once it has ended.
type ExecutionStatus struct {
	Execution string         `json:"execution"`
	State     ExecutionState `json:"state" audit:"state"`
	// Application owns the execution. It is the text before the first dot of the execution's first route, or empty.
	Application string `json:"application,omitempty"`
	// Labels are those of the start request, or else of the first message.
	Labels Labels `json:"labels,omitempty"`
	// StateValue is the JSON value that the execution's handlers have last set. It is committed with the acknowledgment of
	// the handler that has set it. Listings omit it.
	StateValue json.RawMessage `json:"state_value,omitempty"`
	// Progress describes up to MaxStatusProgress running handlers that have reported progress, oldest first. Listings omit it.
	Progress []StageProgress `json:"progress,omitempty"`
	// Finished reports that there is nothing to wait for: the execution has ended, or it is open and had no
	// messages other than dead letters at one instant during the request. Counts of zero do not imply it.
	Finished bool `json:"finished"`
	// Reason is set if the execution has failed or was cancelled. Cause describes it for people.
	Reason EndReason `json:"reason,omitempty"`
	Cause  string    `json:"cause,omitempty"`
	// Paused reports that an operator has paused the execution, including its future routes.
	Paused bool `json:"paused,omitempty"`
	// Abandoned reports that redrives alone cannot make the execution succeed, for example because a dead letter was
	// discarded or a queue was purged. If Failed is not 0, a skip may still resume it.
	Abandoned bool `json:"abandoned,omitempty"`
	// DeletionPending reports that a service or broker may still hold messages of a cancelled execution.
	DeletionPending bool `json:"deletion_pending,omitempty" audit:"deletion_pending"`

	StartedAt time.Time `json:"started_at"`
	ClosedAt  time.Time `json:"closed_at,omitzero"`
	EndedAt   time.Time `json:"ended_at,omitzero"`
	// Deadline is when the execution is cancelled if it is still running.
	Deadline time.Time `json:"deadline,omitzero"`
	// KeptUntil is when the id, input and result of an ended execution expire, unless its user's share fills first.
	KeptUntil time.Time `json:"kept_until,omitzero"`

	// ResumableUntil is when a failed execution loses its results and waiting messages. Until then, a redrive or a skip
	// resumes it. It keeps moving while the execution waits for a signal, and is zero if the execution cannot be resumed.
	ResumableUntil time.Time `json:"resumable_until,omitzero"`

	// WaitsFor lists what delays an execution that has not ended, apart from its handlers and retries.
	WaitsFor []WaitReason `json:"waits_for,omitempty"`
	// MemoryBytes and StorageBytes estimate the parts of the two quotas that the execution holds until it ends for good.
	MemoryBytes  int64 `json:"memory_bytes,omitempty"`
	StorageBytes int64 `json:"storage_bytes,omitempty"`
	// User is the user whose share holds the execution. It is empty on a mesh without authentication.
	User string `json:"user,omitempty"`

	// CanRerun reports that the execution was created by a start request, whose input is stored.
	CanRerun bool `json:"can_rerun,omitempty"`
	// RerunOf is the execution from whose input this one was started.
	RerunOf string `json:"rerun_of,omitempty"`
	// TraceID identifies the trace of the start request, or else of the first message, if that was sampled. After
	// 500 attempts, the execution continues in linked traces, whose spans have its id in the attribute waybill.execution.
	TraceID string `json:"trace_id,omitempty"`
	// FinalRoute is the route of the final stage, if the start or the close has named one.
	FinalRoute string `json:"final_route,omitempty"`
	// Input and Final are the messages of the start request. They are set only on request.
	Input []StageMessage `json:"input,omitempty"`
	Final *StageMessage  `json:"final,omitempty"`
	// Result is the output of the final stage or, if there is none, of the only input message. It is set only on
	// request, and only if the execution has succeeded. It is base64 in JSON.
	Result []byte `json:"result,omitempty"`

	// ExecutionCounts holds the totals of all routes.
	ExecutionCounts
	// Routes holds the first MaxStatusRoutes routes that have had a message, by name. Listings omit it.
	Routes []RouteStatus `json:"routes,omitempty"`
	// Joins describes up to MaxStatusItems waiting joins, first those with failed items. Listings omit it.
	Joins []JoinStatus `json:"joins,omitempty"`
	// Signals describes up to MaxStatusItems messages that wait for a signal, or three in a listing.
	Signals []AwaitedSignal `json:"signals,omitempty"`
	// UntakenSignals counts the signals that no wait has taken or read. A summary keeps the counts.
	UntakenSignals SignalCounts `json:"untaken_signals,omitempty"`
	// IsDuplicate is set only in the reply to a signal, and reports that the execution already had that signal.
	IsDuplicate bool `json:"duplicate,omitempty"`
	// Skippable and Snapshot are set only in the reply to the dry run of a skip. Skippable is the number of failed items
	// to which Snapshot limits a skip.
	Skippable int64  `json:"skippable,omitempty"`
	Snapshot  string `json:"snapshot,omitempty"`
	// Failures holds up to MaxStatusItems failed items, first those that are not skipped. Listings omit it.
	Failures []FailedItem `json:"failures,omitempty"`

	// PartialReason, if set, explains why the counts may be wrong. It delays the outcome.
	PartialReason string `json:"partial_reason,omitempty"`
	// Warnings holds PartialReason and up to ten conditions that keep the execution from finishing, such as
	// a paused or stalled queue. The text is for people.
	Warnings []string `json:"warnings,omitempty"`
}

// RouteStatus describes one route, or stage, of an execution.
type RouteStatus struct {
	Route string `json:"route"`
	ExecutionCounts
	// Next lists the routes to which this route's handlers have emitted or published messages.
	Next []string `json:"next,omitempty"`
	// Members lists the routes to which handlers have emitted the members of a join whose message has this route. The
	// join also waits for their follow-ups.
	Members []string `json:"members,omitempty"`
	// WaitsFor lists the routes whose backlog pauses this route's deliveries; see QueueOptions.Backpressure.
	WaitsFor []string `json:"waits_for,omitempty"`
	// MaxFailed is the route's failure budget; see QueueOptions.MaxFailed. A summary omits it.
	MaxFailed int64 `json:"max_failed,omitempty"`
	// FirstStartedAt and LastFinishedAt enclose the route's acknowledged attempts, and HandlerMs is the sum of their
	// durations in milliseconds. They can omit the attempts of the last seconds before a failover.
	FirstStartedAt time.Time `json:"first_started_at,omitzero"`
	LastFinishedAt time.Time `json:"last_finished_at,omitzero"`
	HandlerMs      int64     `json:"handler_ms,omitempty"`
}

// ExecutionCounts counts the messages of an execution or of one of its routes. The first five fields are totals
// since the start, and the others describe the present.
type ExecutionCounts struct {
	Published      int64 `json:"published"`
	Acknowledged   int64 `json:"acknowledged"`
	FailedAttempts int64 `json:"failed_attempts"`   // deliveries that failed, timed out or were rejected
	Discarded      int64 `json:"discarded"`         // cancelled, purged, replaced or expired messages
	Skipped        int64 `json:"skipped,omitempty"` // failed items for which no join waits anymore

	Ready    int64 `json:"ready"`
	InFlight int64 `json:"in_flight"`
	Delayed  int64 `json:"delayed"`
	// InHandover counts the messages in transit between two services, or between a service and a broker.
	InHandover int64 `json:"in_handover"`
	Dead       int64 `json:"dead"`
	Consumers  int64 `json:"consumers"` // subscriptions, not messages
	// Held counts the messages of waiting joins. They are not Published yet.
	Held int64 `json:"held,omitempty"`
	// Failed counts the failed items that wait for a redrive or a skip.
	Failed int64 `json:"failed,omitempty"`
}

// Pending returns the number of messages that are neither finished nor dead letters.
func (c ExecutionCounts) Pending() int64 { return c.Ready + c.InFlight + c.Delayed + c.InHandover }
