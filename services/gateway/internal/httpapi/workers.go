package httpapi

import (
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type subscriptionsInput struct {
	OffsetPage

	Execution string `query:"execution" doc:"Filter by execution."`
}

// OffsetPage holds the pagination parameters of a list that is addressed by offset.
type OffsetPage struct {
	Offset int `query:"offset" minimum:"0" maximum:"1000000000" doc:"Number of results to skip."`
	Limit  int `query:"limit" minimum:"1" maximum:"1000" default:"50" doc:"Maximum number of results."`
}

func (s *workerAPI) registerSubscriptions(api huma.API) {
	addOperation(api, viewer, huma.Operation{
		OperationID: "list-subscriptions", Method: http.MethodGet, Path: "/subscriptions", Tags: []string{"workers"},
		Summary: "List subscriptions with their workers, queues and options",
	}, s.listSubscriptions)
}

func (s *workerAPI) listSubscriptions(ctx context.Context, in *subscriptionsInput) (*response[protocol.SubscriptionsPage], error) {
	q := protocol.SubscriptionsRequest{Execution: in.Execution, Offset: in.Offset, Limit: in.Limit, Effective: true}
	return respond(mesh.Call(ctx, s.nc, protocol.OpSubscription, q))
}

func (s *workerAPI) registerWorkers(api huma.API) {
	addOperation(api, viewer, huma.Operation{
		OperationID: "list-workers", Method: http.MethodGet, Path: "/workers", Tags: []string{"workers"},
		Summary: "List workers with their subscriptions and functions, ordered by id",
	}, s.listWorkers)
}

func (s *workerAPI) listWorkers(ctx context.Context, in *Page) (*response[protocol.WorkersPage], error) {
	return respond(mesh.Call(ctx, s.nc, protocol.OpWorkers, protocol.WorkersRequest{After: in.After, Limit: in.Limit}))
}
