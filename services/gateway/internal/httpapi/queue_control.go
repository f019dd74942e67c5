package httpapi

import (
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// QueueSelection selects existing queues. Exactly one field must be set.
type QueueSelection struct {
	Queue     string `json:"queue,omitempty" minLength:"1" doc:"Select a queue: EXECUTION/ROUTE, a named queue's NAME, TOPIC::observer:ID or TOPIC::@GROUP."`
	Topic     string `json:"topic,omitempty" minLength:"1" doc:"Select the queues of all subscribers of a topic."`
	Execution string `json:"execution,omitempty" minLength:"1" doc:"Select all queues of an execution. A pause also covers its future routes."`
}

// Counted holds the fields that limit a bulk action to the messages that a user has confirmed.
type Counted struct {
	DryRun   bool   `json:"dry_run,omitempty" doc:"Only count the messages. The response has a snapshot, or is UNSUPPORTED if the action cannot be limited to them, as on a remote broker."`
	Snapshot string `json:"snapshot,omitempty" minLength:"1" doc:"The snapshot from a dry run with the same selection. The action then affects only messages that the dry run has counted."`
}

// PurgeSelection selects the messages to purge.
type PurgeSelection struct {
	QueueSelection
	Counted
	Delayed bool `json:"delayed,omitempty" doc:"Also delete the delayed messages."`
}

type (
	pauseInput struct{ Body QueueSelection }
	purgeInput struct{ Body PurgeSelection }
)

type peekInput struct {
	Queue string `query:"queue" required:"true" doc:"The queue: EXECUTION/ROUTE, a named queue's NAME, TOPIC::observer:ID or TOPIC::@GROUP."`
	Limit int    `query:"limit" minimum:"1" maximum:"1000" default:"10" doc:"Maximum number of messages."`
}

type cancelInput struct {
	ID    string `path:"id" format:"uuid" doc:"The message's id."`
	Queue string `query:"queue" doc:"Cancel the message only in this queue, such as that of one topic subscriber."`
}

// Resolve implements huma.Resolver. It rejects an empty queue parameter, which decodes like an omitted
// one and would cancel the copies of all topic subscribers.
func (in *cancelInput) Resolve(ctx huma.Context) []error {
	if u := ctx.URL(); in.Queue == "" && u.Query().Has("queue") {
		return []error{problemOf(protocol.Errorf(protocol.CodeInvalidArgs, "queue is empty: name a queue, or omit the parameter to cancel the message in all queues"))}
	}
	return nil
}

func (s *queueAPI) registerQueueControls(api huma.API) {
	tags := []string{queuesTag}
	const selection = "Set exactly one of queue, topic and execution. If no queue matches, the response is NOT_FOUND."
	addOperation(api, operator, huma.Operation{
		OperationID: "pause-queues", Metadata: perApplication(), Method: http.MethodPost, Path: "/queues/pause", Tags: tags,
		Summary: "Stop delivering from queues until they are resumed", Description: "Publishes are still accepted, and running handlers finish. " + selection,
	}, pauseWith(s.nc, admin.PauseQueues))
	addOperation(api, operator, huma.Operation{
		OperationID: "resume-queues", Metadata: perApplication(), Method: http.MethodPost, Path: "/queues/resume", Tags: tags,
		Summary: "Resume paused queues", Description: selection,
	}, pauseWith(s.nc, admin.ResumeQueues))
	addOperation(api, operator, huma.Operation{
		OperationID: "purge-queues", Metadata: perApplication(), Method: http.MethodPost, Path: "/queues/purge", Tags: tags,
		Summary: "Permanently delete the ready messages of queues and count them as discarded", Description: selection,
	}, s.purge)
	addOperation(api, viewer, huma.Operation{
		OperationID: "peek-queue", Metadata: perApplication(), Method: http.MethodGet, Path: "/queues/peek", Tags: tags,
		Summary: "Show a queue's ready messages in delivery order, without consuming them",
	}, s.peek)
	addOperation(api, operator, huma.Operation{
		OperationID: "cancel-message", Metadata: perApplication(), Method: http.MethodPost, Path: "/messages/{id}/cancel", Tags: tags,
		Summary: "Permanently delete a ready, delayed or running message, and stop its handler",
	}, s.cancel)
}

func pauseWith(nc *nats.Conn, apply func(context.Context, *nats.Conn, wire.QueuePauseRequest) (wire.QueuePauseReply, error)) func(context.Context, *pauseInput) (*response[wire.QueuePauseReply], error) {
	return func(ctx context.Context, in *pauseInput) (*response[wire.QueuePauseReply], error) {
		source, err := (*Source)(&in.Body).source()
		if err != nil {
			return nil, err
		}
		return respond(apply(ctx, nc, wire.QueuePauseRequest{Queue: source.Queue, Topic: source.Topic, Execution: source.Execution, Actor: actorHTTP}))
	}
}

func (s *queueAPI) purge(ctx context.Context, in *purgeInput) (*response[wire.QueuePurgeReply], error) {
	source, err := (*Source)(&in.Body.QueueSelection).source()
	if err != nil {
		return nil, err
	}
	return respond(admin.PurgeQueues(ctx, s.nc, wire.QueuePurgeRequest{
		Queue: source.Queue, Topic: source.Topic, Execution: source.Execution, Delayed: in.Body.Delayed, Actor: actorHTTP,
		DryRun: in.Body.DryRun, Snapshot: in.Body.Snapshot,
	}))
}

func (s *queueAPI) peek(ctx context.Context, in *peekInput) (*response[wire.PeekPage], error) {
	queue, err := admin.QueueName(in.Queue)
	if err != nil {
		return nil, err
	}
	return respond(admin.Peek(ctx, s.nc, wire.PeekRequest{Queue: queue, Limit: in.Limit}))
}

func (s *queueAPI) cancel(ctx context.Context, in *cancelInput) (*response[wire.CancelReply], error) {
	source, err := (&Source{Queue: in.Queue}).source()
	if err != nil {
		return nil, err
	}
	return respond(mesh.Call(ctx, s.nc, wire.OpCancel, wire.CancelRequest{MessageID: in.ID, Queue: source.Queue, Actor: actorHTTP}))
}
