package httpapi

import (
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/ops/admin"
)

// actorHTTP is the actor recorded in message histories for HTTP requests without
// authentication. The services replace it with the name of an authenticated user.
const actorHTTP = "HTTP"

type historyInput struct {
	ID string `path:"id" doc:"The message's id, as returned by the publish."`
}

func (s *queueAPI) registerHistory(api huma.API) {
	addOperation(api, viewer, huma.Operation{
		OperationID: "show-message-history", Method: http.MethodGet, Path: "/messages/{id}", Tags: []string{queuesTag},
		Summary: "Show a message's history in every queue that it reached",
		Description: "This reads the logs of all services, so it takes longer as they grow. " +
			"A message's history keeps its last 32 failed attempts, redrives and releases.",
	}, func(ctx context.Context, in *historyInput) (*response[admin.MessageHistory], error) {
		return respond(admin.History(ctx, s.nc, in.ID))
	})
}
