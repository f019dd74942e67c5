package httpapi

import (
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// queuesTag groups the operations on queues and messages in the OpenAPI document.
const queuesTag = "queues"

// Page holds the pagination parameters of a list ordered by name.
type Page struct {
	After string `query:"after" maxLength:"600" doc:"The last name of the previous page. Omit it for the first page."`
	Limit int    `query:"limit" minimum:"1" maximum:"1000" default:"1000" doc:"Maximum number of results."`
}

type queuesInput struct {
	Page

	Execution string `query:"execution" doc:"Filter by execution."`
	Queue     string `query:"queue" doc:"Filter by queue: EXECUTION/ROUTE, a named queue's NAME, TOPIC::observer:ID or TOPIC::@GROUP."`
}

func (s *queueAPI) registerQueues(api huma.API) {
	addOperation(api, viewer, huma.Operation{
		OperationID: "list-queues", Metadata: perApplication(), Method: http.MethodGet, Path: "/queues", Tags: []string{queuesTag},
		Summary: "List queues with their message counts, ordered by name",
	}, s.listQueues)
	s.registerMessageList(api)
}

func (s *queueAPI) listQueues(ctx context.Context, in *queuesInput) (*response[admin.QueuePage], error) {
	source, err := (&Source{Queue: in.Queue, Execution: in.Execution}).source()
	if err != nil {
		return nil, err
	}
	return respond(admin.Queues(ctx, s.nc, wire.QueuesRequest{Queue: source.Queue, Execution: in.Execution, After: in.After, Limit: in.Limit}))
}

// checkOptionalExecution validates an execution id unless it is empty. Without the check, an
// invalid id would return an empty list instead of an error.
func checkOptionalExecution(execution string) error {
	if execution == "" {
		return nil
	}
	return scope.CheckExecution(execution)
}
