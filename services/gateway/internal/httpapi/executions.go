package httpapi

import (
	"cmp"
	"context"
	"encoding/json"
	"net/http"
	"time"

	"github.com/danielgtaylor/huma/v2"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/ops/emit"
	"github.com/waybill-mq/waybill/internal/ops/runs"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// statusGrace is how long after the end of a wait its last status may arrive.
const statusGrace = 3 * time.Second

// executionAPI handles the operations on executions.
type executionAPI struct {
	nc         *nats.Conn
	onShutdown func(f func()) (stop func() bool)
}

// ExecutionID is the path parameter that identifies an execution.
type ExecutionID struct {
	Execution string `path:"execution" doc:"The execution's id."`
}

type executionsInput struct {
	State        string   `query:"state" enum:"open,running,succeeded,failed,cancelled" doc:"Filter by state."`
	Applications []string `query:"application" maxItems:"64" doc:"Filter by application. Separate several with commas."`
	Prefix       string   `query:"prefix" maxLength:"64" doc:"Select the executions whose ids start with this text."`
	Labels       []string `query:"label,explode" maxItems:"8" doc:"Select the executions that have this label, as NAME=VALUE. Repeat it to require several."`
	Newest       bool     `query:"newest" doc:"Order by start time, newest first, instead of by id."`
	After        string   `query:"after" maxLength:"600" doc:"The field next of the previous page. Omit it for the first page."`
	Limit        int      `query:"limit" minimum:"1" maximum:"1000" default:"1000" doc:"Maximum number of results."`
}

type statusInput struct {
	ExecutionID

	WaitMs  int64  `query:"wait_ms" minimum:"0" maximum:"25000" doc:"How long to wait for the execution to finish. Repeat the request until finished is true."`
	Include string `query:"include" enum:"result,input,input_base64" doc:"Also return the result of an execution that has succeeded, or the input and the final stage. input_base64 preserves every byte of their payloads."`
}

// SkipSelection is the body of a request that skips failed items.
type SkipSelection struct {
	Counted

	MessageIDs []string `json:"message_ids,omitempty" nullable:"false" minItems:"1" maxItems:"1000" doc:"The failed items to skip. Excludes all."`
	All        bool     `json:"all,omitempty" doc:"Skip every failed item except the final stage."`
}

type skipInput struct {
	ExecutionID

	Body SkipSelection
}

// PruneSelection is the body of a request that deletes finished executions and kept results.
type PruneSelection struct {
	Applications []string `json:"applications,omitempty" minItems:"1" nullable:"false" maxItems:"64" doc:"Delete the executions of these applications, and the results in their queues. The default is all that the user may change."`
	OlderThanMs  int64    `json:"older_than_ms" minimum:"1" doc:"Delete only what has ended at least this long ago."`
}

type pruneInput struct{ Body PruneSelection }

type closeInput struct {
	ExecutionID

	Body *runs.Ending
}

// Signal is the body of a request that sends a signal.
type Signal struct {
	Name    string          `json:"name" minLength:"1" maxLength:"128" doc:"The signal's name: printable ASCII without spaces."`
	Value   json.RawMessage `json:"value,omitempty" doc:"Any JSON value except null, at most 16 KiB. The default is true."`
	ID      string          `json:"id,omitempty" minLength:"1" doc:"Distinguishes the signals of one name, at most 256 bytes. A repetition with the same name and id changes nothing."`
	Replace bool            `json:"replace,omitempty" doc:"Correct the value of the signal with this name and id, whose message is a dead letter or was handed back, and run that message again."`
}

type signalInput struct {
	ExecutionID

	Body Signal
}

func (s executionAPI) register(api huma.API) {
	tags := []string{"executions"}
	addOperation(api, viewer, huma.Operation{
		OperationID: "list-executions", Metadata: perApplication(), Method: http.MethodGet, Path: "/executions", Tags: tags,
		Summary: "List running and recently ended executions with their message counts",
	}, s.list)
	addOperation(api, anyRole, huma.Operation{
		OperationID: "show-execution-status", Method: http.MethodGet, Path: "/executions/{execution}/status", Tags: tags,
		Summary: "Show an execution's state, counts, failed items, input or result, or wait until it has finished",
	}, s.show)
	addOperation(api, producer, huma.Operation{
		OperationID: "close-execution", Method: http.MethodPost, Path: "/executions/{execution}/close", Tags: tags,
		Summary:     "Close an execution: refuse outside publishes and finish its messages",
		Description: "The request is idempotent. An unknown execution returns NOT_FOUND. A final stage or an on_end job returns CONFLICT unless the execution is open or was closed with the same ones.",
	}, s.close)
	addOperation(api, producer, huma.Operation{
		OperationID: "signal-execution", Method: http.MethodPost, Path: "/executions/{execution}/signal", Tags: tags,
		Summary: "Send a signal, which the execution keeps until a wait takes it",
		Description: "A repetition changes nothing, and its reply has `duplicate`. The request returns CONFLICT if the signal has another value, " +
			"if the execution has ended for good, or if a signal without an id was taken and another message waits for its name.",
	}, s.signal)
	addOperation(api, producer, huma.Operation{
		OperationID: "cancel-execution", Method: http.MethodPost, Path: "/executions/{execution}/cancel", Tags: tags,
		Summary:     "Cancel an execution and permanently delete its messages, including dead letters",
		Description: "The request is idempotent. An execution that has succeeded returns CONFLICT.",
	}, s.cancel)
	addOperation(api, operator, huma.Operation{
		OperationID: "skip-failed-items", Metadata: perApplication(), Method: http.MethodPost, Path: "/executions/{execution}/skip", Tags: tags,
		Summary:     "Let an execution continue without failed items",
		Description: "A skip is final. It returns CONFLICT, and skips nothing, if a listed message is the final stage or has not failed.",
	}, s.skip)
	addOperation(api, operator, huma.Operation{
		OperationID: "prune-executions", Metadata: perApplication(), Method: http.MethodPost, Path: "/executions/prune", Tags: tags,
		Summary: "Permanently delete finished executions and kept results before their retention ends",
		Description: "The id of a deleted execution can be used again, so a repeated start runs again. It stays taken until 130 s after the end. " +
			"A failed execution that can be resumed is kept.",
	}, s.prune)
}

func (s executionAPI) prune(ctx context.Context, in *pruneInput) (*response[wire.PruneReply], error) {
	return respond(admin.Prune(ctx, s.nc, wire.PruneRequest{Applications: in.Body.Applications, OlderThanMs: in.Body.OlderThanMs, Actor: actorHTTP}))
}

func (s executionAPI) list(ctx context.Context, in *executionsInput) (*response[admin.ExecutionPage], error) {
	labels, err := protocol.LabelsOf(in.Labels)
	if err != nil {
		return nil, err
	}
	q := wire.ExecutionsRequest{State: protocol.ExecutionState(in.State), Applications: in.Applications, Prefix: in.Prefix, Labels: labels, Newest: in.Newest, After: in.After, Limit: in.Limit}
	return respond(admin.Executions(ctx, s.nc, q))
}

func (s executionAPI) show(ctx context.Context, in *statusInput) (*response[runs.ExecutionReport], error) {
	q, convert := clientwire.ExecutionStatusRequest{WaitMs: in.WaitMs}, runs.Readable
	switch in.Include {
	case "result":
		q.Result = true
	case "input":
		q.Input = true
	case "input_base64":
		q.Input, convert = true, runs.Exact
	}
	status, err := s.await(ctx, in.Execution, q)
	if err != nil {
		return nil, err
	}
	return reportExecution(status, convert), nil
}

// reportExecution keeps the copies of a status out of the stack frames of the handlers that wait.
func reportExecution(status *protocol.ExecutionStatus, convert func(protocol.StageMessage) emit.Message) *response[runs.ExecutionReport] {
	return &response[runs.ExecutionReport]{runs.ReportOf(status, convert)}
}

// await returns the status of an execution. q.WaitMs may exceed clientwire.MaxExecutionWait.
func (s executionAPI) await(ctx context.Context, id string, q clientwire.ExecutionStatusRequest) (*protocol.ExecutionStatus, error) {
	return longPoll(ctx, s.onShutdown, q.WaitMs, func(ctx context.Context, waitMs int64) (*protocol.ExecutionStatus, bool, error) {
		q.WaitMs = waitMs
		status, err := admin.ExecutionStatus(ctx, s.nc, id, q)
		return &status, status.Finished, err
	})
}

// longPoll calls fetch until it returns a finished status, waitMs has passed or the server shuts down. The request is
// parked during each wait. A status is passed by pointer, because its copies would double the stack of each wait.
func longPoll[S any](ctx context.Context, onShutdown func(func()) func() bool, waitMs int64, fetch func(ctx context.Context, waitMs int64) (_ *S, isFinished bool, _ error)) (*S, error) {
	end := time.Now().Add(time.Duration(waitMs) * time.Millisecond)
	var isFinished bool
	fetchWithin := func(wait time.Duration) func(context.Context) (*S, error) {
		return func(ctx context.Context) (status *S, err error) {
			status, isFinished, err = fetch(ctx, wait.Milliseconds())
			return status, err
		}
	}
	// The first request does not wait, so that there is a status to return if the wait is interrupted.
	status, err := fetchWithin(0)(ctx)
	ctx, cancel := context.WithDeadline(ctx, end.Add(statusGrace))
	defer cancel()
	defer onShutdown(cancel)()
	for left := time.Until(end); err == nil && !isFinished && left >= time.Millisecond; left = time.Until(end) {
		var last *S
		if encoded, err := json.Marshal(status); err == nil && len(encoded) <= mesh.MaxParkedReply {
			last = status
		}
		status, err = mesh.ParkDuring(ctx, fetchWithin(min(left, clientwire.MaxExecutionWait)), fetchWithin(0))
		if err != nil && last != nil {
			return last, nil // a lasting error is returned by the caller's next request
		}
	}
	return status, err
}

func (s executionAPI) close(ctx context.Context, in *closeInput) (*response[protocol.ExecutionStatus], error) {
	ending, err := cmp.Or(in.Body, &runs.Ending{}).Encode(ctx)
	if err != nil {
		return nil, err
	}
	return respond(admin.CloseExecution(ctx, s.nc, in.Execution, clientwire.ExecutionCloseRequest{Ending: ending}))
}

func (s executionAPI) signal(ctx context.Context, in *signalInput) (*response[protocol.ExecutionStatus], error) {
	q := clientwire.ExecutionSignalRequest{Name: in.Body.Name, Value: in.Body.Value, ID: in.Body.ID, Replace: in.Body.Replace, Actor: actorHTTP}
	return respond(admin.SendSignal(ctx, s.nc, in.Execution, q))
}

func (s executionAPI) cancel(ctx context.Context, in *ExecutionID) (*response[protocol.ExecutionStatus], error) {
	return respond(admin.CancelExecution(ctx, s.nc, in.Execution, clientwire.ExecutionCancelRequest{Actor: actorHTTP}))
}

func (s executionAPI) skip(ctx context.Context, in *skipInput) (*response[protocol.ExecutionStatus], error) {
	q := clientwire.ExecutionSkipRequest{MessageIDs: in.Body.MessageIDs, All: in.Body.All, Actor: actorHTTP, DryRun: in.Body.DryRun, Snapshot: in.Body.Snapshot}
	return respond(admin.SkipItems(ctx, s.nc, in.Execution, q))
}
