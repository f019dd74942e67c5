package httpapi

import (
	"context"
	"encoding/json"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// JobQueue is the path parameter that identifies a named queue.
type JobQueue struct {
	Queue string `path:"queue" doc:"The named queue, such as default."`
}

// definitionInput is a queue definition in which every field is optional.
type definitionInput struct {
	JobQueue

	Body map[string]json.RawMessage `doc:"The queue options (see docs/reference/queue-options.md). An omitted field keeps its value; null resets it to the default."`
}

// OptionsQueue is the query parameter that identifies any queue that has options.
type OptionsQueue struct {
	Queue string `query:"queue" required:"true" doc:"NAME, EXECUTION/ROUTE, */ROUTE for all executions, TOPIC::observer:ID or TOPIC::@GROUP."`
}

type optionsInput struct {
	OptionsQueue
	Application string                     `query:"application" doc:"Store the options as this application's first declaration, and change no existing queue. The role producer suffices."`
	Body        map[string]json.RawMessage `doc:"The queue options (see docs/reference/queue-options.md)."`
}

type removeQueueInput struct {
	JobQueue

	Purge bool `query:"purge" doc:"Discard the queue's jobs. Without purge, removing a non-empty queue returns CONFLICT."`
}

func (s *queueAPI) registerJobs(api huma.API) {
	const base = "/job-queues"
	tags := []string{"jobs"}
	addCall(api, s.nc, wire.OpDefinitions, huma.Operation{
		OperationID: "list-job-queues", Method: http.MethodGet, Path: base, Tags: tags,
		Summary: "List named queues with their definitions, ordered by name",
	}, func(in *Page) wire.DefinitionsRequest {
		return wire.DefinitionsRequest{After: in.After, Limit: in.Limit, Effective: true}
	})
	addOperation(api, viewer, huma.Operation{
		OperationID: "show-job-queue", Metadata: perApplication(), Method: http.MethodGet, Path: base + "/{queue}", Tags: tags,
		Summary: "Show the definition and message counts of a named queue",
	}, s.showJobQueue)
	addOperation(api, wire.RoleWorker, huma.Operation{
		OperationID: "define-job-queue", Method: http.MethodPut, Path: base + "/{queue}", Tags: tags,
		Summary: "Create or update a named queue", Description: "The response is sent once the definition is stored and in effect. An omitted field keeps its value; null resets it.",
	}, s.defineJobQueue)
	addCall(api, s.nc, wire.OpDefine, huma.Operation{
		OperationID: "define-queue", Method: http.MethodPut, Path: "/queues/options", Tags: []string{queuesTag},
		Summary: "Set the options of any queue", Description: "An omitted option keeps its value; null resets it. Without application, a named queue requires the role worker, and any other queue the role operator.",
	}, func(in *optionsInput) protocol.DefineRequest { // the registry checks the user's restrictions
		clientwire.CanonicalizeOptions(in.Body)
		return protocol.DefineRequest{Queue: in.Queue, Options: in.Body, Application: in.Application}
	})
	addCall(api, s.nc, wire.OpQueueOptions, huma.Operation{
		OperationID: "show-queue-options", Method: http.MethodGet, Path: "/queues/options", Tags: []string{queuesTag},
		Summary: "Show each option of a queue with its value and source",
	}, func(in *OptionsQueue) wire.OptionsRequest { return wire.OptionsRequest{Queue: in.Queue} })
	addOperation(api, operator, huma.Operation{
		OperationID: "remove-job-queue", Method: http.MethodDelete, Path: base + "/{queue}", Tags: tags,
		Summary: "Remove a named queue and keep its dead letters",
	}, s.removeJobQueue)
}

func (s *queueAPI) showJobQueue(ctx context.Context, in *JobQueue) (*response[*admin.QueueDetails], error) {
	return respond(admin.ShowNamedQueue(ctx, s.nc, in.Queue))
}

func (s *queueAPI) defineJobQueue(ctx context.Context, in *definitionInput) (*response[protocol.DefineReply], error) {
	if err := checkName(ctx, access.Queue, in.Queue); err != nil {
		return nil, err
	}
	if err := scope.CheckQueue(in.Queue); err != nil {
		return nil, err
	}
	clientwire.CanonicalizeOptions(in.Body)
	return respond(mesh.Call(ctx, s.nc, wire.OpDefine, protocol.DefineRequest{Queue: in.Queue, Options: in.Body}))
}

func (s *queueAPI) removeJobQueue(ctx context.Context, in *removeQueueInput) (*response[wire.QueueRemoveReply], error) {
	removed, err := mesh.Call(ctx, s.nc, wire.OpQueueRemove, wire.QueueRemoveRequest{Queue: in.Queue, Purge: in.Purge})
	if err == nil && !removed.Removed {
		err = protocol.Errorf(protocol.CodeNotFound, "named queue %s is not defined", in.Queue)
	}
	return respond(removed, err)
}
