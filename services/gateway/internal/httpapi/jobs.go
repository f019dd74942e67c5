package httpapi

import (
	"context"
	"encoding/json"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/access"
	"github.com/waybill-mq/waybill/internal/admin"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// JobQueue is the path parameter that identifies a named queue.
type JobQueue struct {
	Queue string `path:"queue" doc:"The named queue, such as default."`
}

// definitionInput is a queue definition in which every field is optional.
type definitionInput struct {
	JobQueue

	Body map[string]json.RawMessage `doc:"The queue definition (see docs/reference/protocol.md). An omitted field keeps its value; null resets it to the default."`
}

type removeQueueInput struct {
	JobQueue

	Purge bool `query:"purge" doc:"Discard the queue's jobs. Without purge, removing a non-empty queue returns CONFLICT."`
}

func (s *queueAPI) registerJobs(api huma.API) {
	const base = "/job-queues"
	tags := []string{"jobs"}
	addOperation(api, viewer, huma.Operation{
		OperationID: "list-job-queues", Method: http.MethodGet, Path: base, Tags: tags,
		Summary: "List named queues with their definitions, ordered by name",
	}, s.listJobQueues)
	addOperation(api, viewer, huma.Operation{
		OperationID: "show-job-queue", Method: http.MethodGet, Path: base + "/{queue}", Tags: tags,
		Summary: "Show the definition and message counts of a named queue",
	}, s.showJobQueue)
	addOperation(api, worker, huma.Operation{
		OperationID: "define-job-queue", Method: http.MethodPut, Path: base + "/{queue}", Tags: tags,
		Summary: "Create or update a named queue", Description: "The response is sent once the definition is stored and in effect. An omitted field keeps its value; null resets it.",
	}, s.defineJobQueue)
	addOperation(api, operator, huma.Operation{
		OperationID: "remove-job-queue", Method: http.MethodDelete, Path: base + "/{queue}", Tags: tags,
		Summary: "Remove a named queue and keep its dead letters",
	}, s.removeJobQueue)
}

func (s *queueAPI) listJobQueues(ctx context.Context, in *Page) (*response[protocol.DefinitionsPage], error) {
	q := protocol.DefinitionsRequest{After: in.After, Limit: in.Limit, Effective: true}
	return respond(s.admin.Definitions(ctx, q))
}

func (s *queueAPI) showJobQueue(ctx context.Context, in *JobQueue) (*response[*admin.NamedQueue], error) {
	return respond(s.admin.NamedQueue(ctx, in.Queue))
}

func (s *queueAPI) defineJobQueue(ctx context.Context, in *definitionInput) (*response[protocol.DefineReply], error) {
	if err := checkName(ctx, access.Queue, in.Queue); err != nil {
		return nil, err
	}
	config, err := json.Marshal(in.Body)
	if err != nil {
		return nil, err
	}
	q := protocol.DefineRequest{Queue: in.Queue, Config: config}
	return respond(s.admin.DefineQueue(ctx, q))
}

func (s *queueAPI) removeJobQueue(ctx context.Context, in *removeQueueInput) (*response[protocol.QueueRemoveReply], error) {
	removed, err := s.admin.RemoveQueue(ctx, protocol.QueueRemoveRequest{Queue: in.Queue, Purge: in.Purge})
	if err == nil && !removed.Removed {
		err = protocol.Errorf(protocol.CodeNotFound, "named queue %s is not defined", in.Queue)
	}
	return respond(removed, err)
}
