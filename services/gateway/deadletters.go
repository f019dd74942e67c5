package gateway

import (
	"cmp"
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/admin"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// messageInput names a message.
type messageInput struct {
	ID string `path:"id" format:"uuid" doc:"The message's id."`
}

// Source says whose messages are asked for.
type Source struct {
	Queue     string `query:"queue" doc:"Only this queue's: EXECUTION/ROUTE, a named queue's NAME, TOPIC::observer:ID or TOPIC::@GROUP."`
	Topic     string `query:"topic" doc:"Only those of all that subscribe to this topic."`
	Execution string `query:"execution" doc:"Only this execution's."`
}

// source validates the names and returns their canonical form.
func (f *Source) source() (source admin.Source, err error) {
	source.Execution = f.Execution
	switch {
	case f.Queue != "" && f.Topic != "":
		return source, protocol.Errorf(protocol.CodeInvalidArgs, "queue and topic: give one of them")
	case f.Queue != "":
		source.Queue, err = admin.QueueName(f.Queue)
	case f.Topic != "":
		source.Topic, err = scope.Topic(f.Topic)
	}
	return source, cmp.Or(err, checkOnly(f.Execution))
}

type deadLettersInput struct {
	Source
	Part
}

// Selection is what an operation acts on: exactly one field is set, so that
// nothing is hit by leaving something out.
type Selection struct {
	MessageID string `json:"message_id,omitempty" format:"uuid" doc:"One message."`
	Queue     string `json:"queue,omitempty" doc:"Those of a queue: EXECUTION/ROUTE, a named queue's NAME, TOPIC::observer:ID or TOPIC::@GROUP."`
	Topic     string `json:"topic,omitempty" doc:"Those of all that subscribe to this topic."`
	Execution string `json:"execution,omitempty" doc:"Those of an execution."`
	All       bool   `json:"all,omitempty" doc:"All of all queues."`
}

// source checks that exactly one field is set and returns the selected queues.
func (s *Selection) source() (admin.Source, error) {
	set := 0
	for _, is := range []bool{s.MessageID != "", s.Queue != "", s.Topic != "", s.Execution != "", s.All} {
		if is {
			set++
		}
	}
	if set != 1 {
		return admin.Source{}, protocol.Errorf(protocol.CodeInvalidArgs, "the request names %d of the things it can act on: name exactly one; all is {\"all\": true}", set)
	}
	return (&Source{s.Queue, s.Topic, s.Execution}).source()
}

type selectionInput struct{ Body Selection }

func (s *Service) deadLetters(api huma.API) {
	tags := []string{"dead letters"}
	operation(api, huma.Operation{
		OperationID: "list-dead-letters", Method: http.MethodGet, Path: "/dead-letters", Tags: tags,
		Summary: "List dead letters, oldest first, without payloads and headers",
	}, s.listDeadLetters)
	operation(api, huma.Operation{
		OperationID: "show-dead-letter", Method: http.MethodGet, Path: "/dead-letters/{id}", Tags: tags,
		Summary: "Show one dead letter, whole",
	}, s.showDeadLetter)
	acting(s, api, "/dead-letters/", tags, s.applyToDeadLetters, []act{
		{"redrive-dead-letters", "redrive", protocol.SubjectDeadRedrive, "Send dead letters back to their queues, with all their tries anew"},
		{"discard-dead-letters", "discard", protocol.SubjectDeadDiscard, "Remove dead letters for good"},
	})
}

// act is an operation that does something to messages.
type act struct{ id, verb, subject, summary string }

// bulkOperation sends a request for the selected messages and returns the reply and their number.
type bulkOperation[R any] func(ctx context.Context, subject string, in *Selection, source admin.Source) (R, int64, error)

// acting adds the operations on one kind of messages.
func acting[R any](s *Service, api huma.API, path string, tags []string, apply bulkOperation[R], acts []act) {
	for _, of := range acts {
		operation(api, huma.Operation{
			OperationID: of.id, Method: http.MethodPost, Path: path + of.verb, Tags: tags,
			Summary: of.summary, Description: "Exactly one field is set. What arrives after the request is not touched; a count of 0 is no error. An unknown queue, topic or execution is NOT_FOUND.",
		}, func(ctx context.Context, in *selectionInput) (*answer[R], error) {
			source, err := in.Body.source()
			if err != nil {
				return nil, err
			}
			reply, count, err := apply(ctx, of.subject, &in.Body, source)
			if err == nil && count == 0 {
				err = admin.CheckExists(ctx, s.nc, source)
			}
			return answered(reply, err)
		})
	}
}

func (s *Service) applyToDeadLetters(ctx context.Context, subject string, in *Selection, source admin.Source) (protocol.DeadActReply, int64, error) {
	reply, err := admin.ActOnLetters(ctx, s.nc, subject, []admin.Source{source}, protocol.DeadActRequest{MessageID: in.MessageID, All: in.All, By: askedByHTTP})
	return reply, reply.Count, err
}

func (s *Service) listDeadLetters(ctx context.Context, in *deadLettersInput) (*answer[protocol.DeadPage], error) {
	source, err := in.source()
	if err != nil {
		return nil, err
	}
	q := protocol.DeadListRequest{Queue: source.Queue, Topic: source.Topic, Execution: source.Execution, Offset: in.Offset, Limit: in.Limit}
	page, err := mesh.Request[protocol.DeadPage](ctx, s.nc, protocol.SubjectDeadList, q)
	if err == nil && page.Total == 0 && len(page.Away) == 0 {
		err = admin.CheckExists(ctx, s.nc, source)
	}
	return answered(page, err)
}

func (s *Service) showDeadLetter(ctx context.Context, in *messageInput) (*answer[protocol.DeadLetter], error) {
	return answered(mesh.Request[protocol.DeadLetter](ctx, s.nc, protocol.SubjectDeadShow, protocol.DeadShowRequest{MessageID: in.ID}))
}
