package httpapi

import (
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/wire"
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

func (s *workerAPI) registerWorkers(api huma.API) {
	addCall(api, s.nc, wire.OpSubscription, huma.Operation{
		OperationID: "list-subscriptions", Method: http.MethodGet, Path: "/subscriptions", Tags: []string{"workers"},
		Summary: "List subscriptions with their workers, queues and options",
	}, func(in *subscriptionsInput) wire.SubscriptionsRequest {
		return wire.SubscriptionsRequest{Execution: in.Execution, Offset: in.Offset, Limit: in.Limit, Effective: true}
	})
	addCall(api, s.nc, wire.OpWorkers, huma.Operation{
		OperationID: "list-workers", Method: http.MethodGet, Path: "/workers", Tags: []string{"workers"},
		Summary: "List workers with their subscriptions and functions, ordered by id",
	}, func(in *Page) wire.WorkersRequest {
		return wire.WorkersRequest{After: in.After, Limit: in.Limit}
	})
}
