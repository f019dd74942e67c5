package client

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"time"

	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
)

// Start describes a run for StartExecution and StartTx.
type Start struct {
	// Input holds the first messages, each to a Queue of the execution. It may be empty, and is limited to 512 KiB,
	// counting about 150 bytes of overhead each.
	Input []Message
	// Final and OnEnd are optional, and are those of an Ending.
	Final, OnEnd *Message
	// Deadline is the time from the start after which a running execution is cancelled. The default is no limit.
	Deadline time.Duration
	// Resumable is how long a redrive or a skip can resume the execution after each failure, at least one second. The
	// execution then loses its results and waiting messages. The default is seven days.
	Resumable time.Duration
	// Retention is how long the id, input and result are kept after the end, from one second to one year. The
	// default is 24 hours.
	Retention time.Duration
	// Labels are added to each message of the execution, and select it in listings. See protocol.Labels for the limits.
	Labels map[string]string
	// MinimalStatus lets StartExecution return only the Execution, State and StartedAt of the status, which is faster.
	MinimalStatus bool
}

// StartExecution creates a running execution with all of its input in one commit, and returns without waiting for the
// outcome (see WaitExecutionResult). It returns CONFLICT if the execution exists and was not started by an equal call.
//
// StartExecution is idempotent, and retries during an outage as Publish does. After TIMEOUT or UNAVAILABLE the execution
// may have started, so repeat the call with the same id.
func (c *Client) StartExecution(ctx context.Context, execution string, start Start) (status ExecutionStatus, err error) {
	if len(start.Input) > 0 { // one span puts all messages into the same trace
		var span trace.Span
		ctx, span = c.tracePublish(ctx, &start.Input[0])
		defer func() { endPublish(span, nil, err) }()
	}
	q, err := start.encode(ctx, execution)
	if err != nil {
		return status, err
	}
	return c.requestExecution(ctx, execution, statusRequest{action: "start", subject: clientwire.SubjectExecutionStart, body: q, isMinimal: start.MinimalStatus})
}

func (s *Start) encode(ctx context.Context, execution string) (*clientwire.ExecutionStartRequest, error) {
	if s.Deadline < 0 || s.Retention < 0 || s.Resumable < 0 {
		return nil, protocol.Errorf(protocol.CodeInvalidArgs, "invalid deadline %v, retention %v or resumable time %v: none may be negative", s.Deadline, s.Retention, s.Resumable)
	}
	ending, err := Ending{Final: s.Final, OnEnd: s.OnEnd}.encode(ctx, execution)
	if err := cmp.Or(err, protocol.Labels(s.Labels).Check()); err != nil {
		return nil, err
	}
	q := &clientwire.ExecutionStartRequest{
		Ending: ending, DeadlineMs: ceilMilliseconds(s.Deadline), RetentionMs: ceilMilliseconds(s.Retention), ResumableMs: ceilMilliseconds(s.Resumable),
		Labels: s.Labels,
	}
	size := 0
	for i := range s.Input {
		f, err := s.Input[i].encodeIn(ctx, execution)
		if err != nil {
			return nil, err
		}
		if size += f.Size(execution); size > clientwire.MaxInputBytes {
			return nil, protocol.Errorf(protocol.CodePayloadTooLarge,
				"the input exceeds the limit of %d bytes; the execution was not started: start with a message whose handler emits the others", clientwire.MaxInputBytes)
		}
		q.Input = append(q.Input, newStageMessage(f))
	}
	return q, nil
}

func ceilMilliseconds(d time.Duration) int64 {
	if d%time.Millisecond > 0 {
		return d.Milliseconds() + 1
	}
	return d.Milliseconds()
}

func newStageMessage(f frame.FollowUp) protocol.StageMessage {
	return protocol.StageMessage{Route: f.Route, Data: f.Body, Headers: firstValues(f.Headers)}
}

func firstValues(headers map[string][]string) map[string]string {
	first := make(map[string]string, len(headers))
	for name, values := range headers {
		first[name] = values[0]
	}
	return first
}

// StartEncodedExecution is like StartExecution for a request that is already encoded as JSON, as in an outbox row.
func (c *Client) StartEncodedExecution(ctx context.Context, execution string, request []byte) (ExecutionStatus, error) {
	return c.startEncoded(ctx, execution, request, false)
}

// SendEncodedStart is like StartEncodedExecution, but is faster, because the mesh reports no status.
func (c *Client) SendEncodedStart(ctx context.Context, execution string, request []byte) error {
	_, err := c.startEncoded(ctx, execution, request, true)
	return err
}

func (c *Client) startEncoded(ctx context.Context, execution string, request []byte, isMinimal bool) (ExecutionStatus, error) {
	if !isJSONObject(request) {
		return ExecutionStatus{}, protocol.Errorf(protocol.CodeInvalidArgs, "invalid start request; the execution was not started: send one JSON object")
	}
	return c.requestExecution(ctx, execution, statusRequest{action: "start", subject: clientwire.SubjectExecutionStart, body: json.RawMessage(request), isMinimal: isMinimal})
}

// CloseEncodedExecution is like CloseExecutionWith for a request that is already encoded as JSON, as in an outbox row.
func (c *Client) CloseEncodedExecution(ctx context.Context, execution string, request []byte) (ExecutionStatus, error) {
	if !isJSONObject(request) {
		return ExecutionStatus{}, protocol.Errorf(protocol.CodeInvalidArgs, "invalid close request; the execution was not closed: send one JSON object")
	}
	return c.requestExecution(ctx, execution, statusRequest{action: "close", subject: clientwire.SubjectExecutionClose, body: json.RawMessage(request)})
}

func isJSONObject(data []byte) bool { return json.Valid(data) && bytes.TrimSpace(data)[0] == '{' }

// RerunExecution is like StartExecution, but starts execution with the stored input and settings of original. It returns
// NOT_FOUND once those have expired.
func (c *Client) RerunExecution(ctx context.Context, execution, original string) (ExecutionStatus, error) {
	if original == "" { // the request would start an empty execution
		return ExecutionStatus{}, protocol.Errorf(protocol.CodeInvalidName, "cannot rerun: the id of the original execution is empty")
	}
	q := clientwire.ExecutionStartRequest{RerunOf: original}
	return c.requestExecution(ctx, execution, statusRequest{action: "start", subject: clientwire.SubjectExecutionStart, body: q})
}

// SkipItems lets an execution continue without 1 to 1,000 failed items (see ExecutionStatus.Failures). A skip is final.
// SkipItems is idempotent. It returns CONFLICT, and skips nothing, if an item is the final stage or has not failed.
func (c *Client) SkipItems(ctx context.Context, execution string, messageIDs ...string) (ExecutionStatus, error) {
	q := clientwire.ExecutionSkipRequest{MessageIDs: messageIDs, Actor: c.name}
	return c.requestExecution(ctx, execution, statusRequest{action: "skip items of", subject: clientwire.SubjectExecutionSkip, body: q})
}

// SkipFailedItems is like SkipItems for every failed item except the final stage. It does not retry, because a second
// request would also skip the items that have failed since the first.
func (c *Client) SkipFailedItems(ctx context.Context, execution string) (ExecutionStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	return c.requestExecution(ctx, execution, statusRequest{
		action: "skip items of", subject: clientwire.SubjectExecutionSkip, wait: statusTimeout, failsFast: true, isUnsafe: true,
		body: clientwire.ExecutionSkipRequest{All: true, Actor: c.name},
	})
}

// ExecutionStatusWithInput is like ExecutionStatus, and also returns the Input and Final of a started execution.
func (c *Client) ExecutionStatusWithInput(ctx context.Context, execution string) (ExecutionStatus, error) {
	return c.fetchStatus(ctx, execution, clientwire.ExecutionStatusRequest{Input: true})
}

// ExecutionStatusWithResult is like ExecutionStatus, and also returns the Result of an execution that has succeeded.
func (c *Client) ExecutionStatusWithResult(ctx context.Context, execution string) (ExecutionStatus, error) {
	return c.fetchStatus(ctx, execution, clientwire.ExecutionStatusRequest{Result: true})
}

// WaitExecutionResult is like WaitExecution, but returns the output of the final stage or, if there is none, of the only
// input message. It returns an *ExecutionError unless the execution has succeeded.
func (c *Client) WaitExecutionResult(ctx context.Context, execution string) ([]byte, error) {
	return c.WaitExecutionResultFrom(ctx, execution, nil)
}

// WaitExecutionResultFrom is like WaitExecutionResult, but continues from a status that the caller has just received, such
// as that of StartExecution. That status counts as the first reply, which saves a request. It may be nil.
func (c *Client) WaitExecutionResultFrom(ctx context.Context, execution string, known *ExecutionStatus) ([]byte, error) {
	status, err := c.waitExecution(ctx, execution, known, clientwire.ExecutionStatusRequest{Result: true})
	if err == nil && status.State != protocol.ExecutionSucceeded {
		err = &ExecutionError{Status: status}
	}
	return status.Result, err
}

// ExecutionError reports that an execution has no result. Its code is FUNCTION_FAILED if the execution has failed, and
// CONFLICT if it was cancelled or is still open.
type ExecutionError struct {
	// Status has the Reason, the Cause and the failed items.
	Status ExecutionStatus
}

func (e *ExecutionError) Error() string { return e.Unwrap().Error() }

// Unwrap returns the *protocol.Error with the code.
func (e *ExecutionError) Unwrap() error {
	s := &e.Status
	cause := cmp.Or(s.Cause, string(s.Reason), "see its status")
	switch s.State {
	case protocol.ExecutionFailed:
		return protocol.Errorf(protocol.CodeFunctionFailed, "execution %s has failed: %s", s.Execution, cause)
	case protocol.ExecutionCancelled:
		return protocol.Errorf(protocol.CodeConflict, "execution %s was cancelled: %s", s.Execution, cause)
	default:
		return protocol.Errorf(protocol.CodeConflict, "execution %s has no result because it is %s: close it first", s.Execution, s.State)
	}
}
