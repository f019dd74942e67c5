package httpapi

import (
	"cmp"
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// messageInput identifies a message.
type messageInput struct {
	ID string `path:"id" format:"uuid" doc:"The message's id."`
}

// Source holds the query parameters that filter a list of messages.
type Source struct {
	Queue     string `query:"queue" doc:"Filter by queue: EXECUTION/ROUTE, a named queue's NAME, TOPIC::observer:ID or TOPIC::@GROUP."`
	Topic     string `query:"topic" doc:"Filter by topic, including all its subscribers."`
	Execution string `query:"execution" doc:"Filter by execution."`
}

// source validates the names and returns their canonical form.
func (f *Source) source() (source admin.Source, err error) {
	source.Execution = f.Execution
	switch {
	case f.Queue != "" && f.Topic != "":
		return source, protocol.Errorf(protocol.CodeInvalidArgs, "queue and topic are mutually exclusive: set at most one")
	case f.Queue != "":
		source.Queue, err = admin.QueueName(f.Queue)
	case f.Topic != "":
		source.Topic, err = scope.Topic(f.Topic)
	}
	return source, cmp.Or(err, checkOptionalExecution(f.Execution))
}

type deadLettersInput struct {
	Source
	OffsetPage
}

// Selection selects the messages of a bulk operation. Exactly one field must be set, so that an
// omitted field cannot select everything by accident. Queue may also narrow MessageID.
type Selection struct {
	MessageID string `json:"message_id,omitempty" format:"uuid" doc:"Select one message. With queue, only its copy in that queue."`
	Queue     string `json:"queue,omitempty" doc:"Select a queue: EXECUTION/ROUTE, a named queue's NAME, TOPIC::observer:ID or TOPIC::@GROUP."`
	Topic     string `json:"topic,omitempty" doc:"Select all subscribers of a topic."`
	Execution string `json:"execution,omitempty" doc:"Select all queues of an execution."`
	All       bool   `json:"all,omitempty" doc:"Select all queues."`
}

// source checks that exactly one field is set and returns the selected queues.
func (s *Selection) source() (admin.Source, error) {
	set := 0
	for _, isSet := range []bool{s.MessageID != "" && s.Queue == "", s.Queue != "", s.Topic != "", s.Execution != "", s.All} {
		if isSet {
			set++
		}
	}
	if set != 1 {
		return admin.Source{}, protocol.Errorf(protocol.CodeInvalidArgs, "the request sets %d selectors (fields that choose the messages): set exactly one, or use {\"all\": true} to select everything", set)
	}
	return (&Source{s.Queue, s.Topic, s.Execution}).source()
}

// resolve validates s and returns its canonical form, which has one source.
func (s *Selection) resolve() (admin.Selection, error) {
	source, err := s.source()
	return admin.Selection{Sources: []admin.Source{source}, MessageID: s.MessageID, All: s.All, Actor: actorHTTP}, err
}

type selectionInput[B any] struct{ Body B }

func (s *queueAPI) registerDeadLetters(api huma.API) {
	tags := []string{"dead letters"}
	addOperation(api, viewer, huma.Operation{
		OperationID: "list-dead-letters", Metadata: perApplication(), Method: http.MethodGet, Path: "/dead-letters", Tags: tags,
		Summary: "List dead letters, oldest first, without payloads and headers",
	}, s.listDeadLetters)
	addCall(api, s.nc, wire.OpDLQShow, huma.Operation{
		OperationID: "show-dead-letter", Method: http.MethodGet, Path: "/dead-letters/{id}", Tags: tags,
		Summary: "Show a dead letter with its payload and headers",
	}, func(in *messageInput) wire.DLQShowRequest {
		return wire.DLQShowRequest{MessageID: in.ID}
	})
	s.registerTriage(api, tags)
	addBulkOperations(s, api, "/dead-letters/", wire.OpDLQRedrive.OperationInfo, tags, (*Selection).resolve, func(r wire.DLQOpReply) int64 { return r.Count }, []bulkRoute[wire.DLQOpReply]{
		{"redrive-dead-letters", "redrive", "Redrive dead letters to their queues and reset their attempts", admin.Redrive},
		{"discard-dead-letters", "discard", "Permanently delete dead letters", admin.Discard},
	})
}

// bulkRoute describes the HTTP route of a bulk operation.
type bulkRoute[R any] struct {
	id, verb, summary string
	apply             func(context.Context, *nats.Conn, admin.Selection) (R, error)
}

// addBulkOperations registers one POST operation under path for each route. They have the access of the operation like. resolve
// validates a request's body, and count returns the number of affected messages in a reply.
func addBulkOperations[B, R any](s *queueAPI, api huma.API, path string, like wire.OperationInfo, tags []string,
	resolve func(*B) (admin.Selection, error), count func(R) int64, routes []bulkRoute[R],
) {
	for _, route := range routes {
		addOperation(api, like.Role, huma.Operation{
			OperationID: route.id, Metadata: metadataOf(like), Method: http.MethodPost, Path: path + route.verb, Tags: tags,
			Summary: route.summary, Description: "Set exactly one of message_id, queue, topic, execution and all, or message_id and queue. Messages that arrive after the request are not affected, and a count of 0 is not an error. An unknown queue, topic or execution returns NOT_FOUND.",
		}, func(ctx context.Context, in *selectionInput[B]) (*response[R], error) {
			selected, err := resolve(&in.Body)
			if err != nil {
				return nil, err
			}
			reply, err := route.apply(ctx, s.nc, selected)
			if err == nil && count(reply) == 0 {
				err = admin.CheckExists(ctx, s.nc, selected.Sources...)
			}
			return respond(reply, err)
		})
	}
}

func (s *queueAPI) listDeadLetters(ctx context.Context, in *deadLettersInput) (*response[wire.DLQPage], error) {
	source, err := in.source()
	if err != nil {
		return nil, err
	}
	q := wire.DLQListRequest{Queue: source.Queue, Topic: source.Topic, Execution: source.Execution, Offset: in.Offset, Limit: in.Limit}
	page, err := mesh.Call(ctx, s.nc, wire.OpDLQList, q)
	if err == nil && page.Total == 0 && len(page.UnavailableBrokers) == 0 {
		err = admin.CheckExists(ctx, s.nc, source)
	}
	return respond(page, err)
}
