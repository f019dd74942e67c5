package httpapi

import (
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
)

type executionInput struct {
	Execution string `path:"execution" doc:"The execution's id."`
}

func (s *queueAPI) registerExecutions(api huma.API) {
	addOperation(api, viewer, huma.Operation{
		OperationID: "list-executions", Method: http.MethodGet, Path: "/executions", Tags: []string{"executions"},
		Summary: "List open and closed executions with their message counts, ordered by id",
	}, s.listExecutions)
	for _, route := range []struct {
		id, verb, summary string
		do                func(context.Context, string) (wire.Execution, error)
	}{
		{"close-execution", "close", "Close an execution: refuse new messages and finish existing ones", s.closeHandler(false)},
		{"purge-execution", "purge", "Close an execution and delete its ready, delayed and dead-lettered messages", s.closeHandler(true)},
		{"reopen-execution", "reopen", "Reopen a closed execution so that it accepts messages again", s.reopenExecution},
	} {
		addOperation(api, operator, huma.Operation{
			OperationID: route.id, Method: http.MethodPost, Path: "/executions/{execution}/" + route.verb, Tags: []string{"executions"},
			Summary: route.summary,
		}, func(ctx context.Context, in *executionInput) (*response[wire.Execution], error) {
			if err := scope.CheckExecution(in.Execution); err != nil {
				return nil, err
			}
			return respond(route.do(ctx, in.Execution))
		})
	}
}

func (s *queueAPI) listExecutions(ctx context.Context, in *Page) (*response[admin.ExecutionPage], error) {
	return respond(admin.Executions(ctx, s.nc, wire.ExecutionsRequest{After: in.After, Limit: in.Limit}))
}

func (s *queueAPI) closeHandler(purge bool) func(context.Context, string) (wire.Execution, error) {
	return func(ctx context.Context, execution string) (wire.Execution, error) {
		return mesh.Call(ctx, s.nc, wire.OpExecutionClose, wire.ExecutionCloseRequest{Execution: execution, Purge: purge})
	}
}

func (s *queueAPI) reopenExecution(ctx context.Context, execution string) (wire.Execution, error) {
	_, err := mesh.Call(ctx, s.nc, wire.OpExecutionReopen, wire.ExecutionReopenRequest{Execution: execution})
	return wire.Execution{Execution: execution, State: wire.ExecutionOpen}, err
}
