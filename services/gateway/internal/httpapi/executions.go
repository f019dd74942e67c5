package httpapi

import (
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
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
		do                func(context.Context, string) (protocol.ExecutionStatus, error)
	}{
		{"close-execution", "close", "Close an execution: refuse new messages and finish existing ones", s.closeHandler(false)},
		{"purge-execution", "purge", "Close an execution and delete its ready, delayed and dead-lettered messages", s.closeHandler(true)},
	} {
		addOperation(api, operator, huma.Operation{
			OperationID: route.id, Method: http.MethodPost, Path: "/executions/{execution}/" + route.verb, Tags: []string{"executions"},
			Summary: route.summary,
		}, func(ctx context.Context, in *executionInput) (*response[protocol.ExecutionStatus], error) {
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

func (s *queueAPI) closeHandler(purge bool) func(context.Context, string) (protocol.ExecutionStatus, error) {
	return func(ctx context.Context, execution string) (protocol.ExecutionStatus, error) {
		if purge {
			return admin.CancelExecution(ctx, s.nc, execution, clientwire.ExecutionCancelRequest{})
		}
		return admin.CloseExecution(ctx, s.nc, execution, clientwire.ExecutionCloseRequest{})
	}
}
