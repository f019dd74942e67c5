package httpapi

import (
	"cmp"
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/ops/runs"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// NewExecution names the execution that a request creates.
type NewExecution struct {
	Execution string `json:"execution,omitempty" minLength:"1" doc:"The id of the new execution, which makes the request idempotent. The default is a generated id."`
}

// StartSettings is the body of a request that starts an execution.
type StartSettings struct {
	NewExecution
	runs.Plan
}

// ResultWait is the query parameter with which a start waits for the result.
type ResultWait struct {
	WaitMs int64 `query:"wait_ms" minimum:"0" maximum:"25000" doc:"How long to wait for the result. Unless finished is true, continue with the status and include=result."`
}

type startInput struct {
	ResultWait

	Body StartSettings
}

type rerunInput struct {
	ExecutionID
	ResultWait

	Body *NewExecution
}

func (s executionAPI) registerStarts(api huma.API) {
	tags := []string{"executions"}
	addOperation(api, producer, huma.Operation{
		OperationID: "start-execution", Method: http.MethodPost, Path: "/executions", Tags: tags, MaxBodyBytes: s.nc.MaxPayload(),
		Summary:     "Start an execution with its input, final stage, on_end job and deadline",
		Description: "The start is atomic. It returns CONFLICT if a different request has used the id.",
	}, s.start)
	addOperation(api, producer, huma.Operation{
		OperationID: "rerun-execution", Method: http.MethodPost, Path: "/executions/{execution}/rerun", Tags: tags,
		Summary:     "Start a new execution from the stored input and settings of another",
		Description: "The status of the original execution must have `can_rerun`. The response is the status of the new one.",
	}, s.rerun)
}

func (s executionAPI) start(ctx context.Context, in *startInput) (*response[runs.ExecutionReport], error) {
	q, err := in.Body.Request(ctx)
	if err != nil {
		return nil, err
	}
	return s.send(ctx, in.Body.Execution, q, in.WaitMs)
}

func (s executionAPI) rerun(ctx context.Context, in *rerunInput) (*response[runs.ExecutionReport], error) {
	body := cmp.Or(in.Body, &NewExecution{})
	return s.send(ctx, body.Execution, clientwire.ExecutionStartRequest{RerunOf: in.Execution}, in.WaitMs)
}

func (s executionAPI) send(ctx context.Context, id string, q clientwire.ExecutionStartRequest, waitMs int64) (*response[runs.ExecutionReport], error) {
	id = cmp.Or(id, runs.NewID(&q))
	if user := callerOf(ctx); user != nil && len(user.Restrictions.Applications) == 0 { // it may lack access to the generated id
		if e := protocol.AsError(checkName(ctx, access.Execution, id)); e != nil {
			return nil, protocol.Errorf(e.Code, "%s; set the field execution to a permitted id", e.Message)
		}
	}
	status, err := runs.Start(ctx, s.nc, id, q)
	if err != nil {
		return nil, err
	}
	if waitMs > 0 {
		// A failed wait must not hide the id of the execution. The caller continues to wait while Finished is false.
		status.Finished = false
		if latest, err := s.await(ctx, id, clientwire.ExecutionStatusRequest{WaitMs: waitMs, Result: true}); err == nil {
			return reportExecution(latest, runs.Readable), nil
		}
	}
	return reportExecution(&status, runs.Readable), nil
}
