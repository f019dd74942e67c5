package gateway

import (
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/admin"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type waitingInput struct {
	Source

	After string `query:"after" maxLength:"1000" doc:"next of the page before."`
	Limit int    `query:"limit" minimum:"1" maximum:"1000" default:"50" doc:"At most this many."`
}

func (s *Service) waiting(api huma.API) {
	tags := []string{"waiting messages"}
	operation(api, huma.Operation{
		OperationID: "list-waiting", Method: http.MethodGet, Path: "/waiting", Tags: tags,
		Summary: "List the messages that wait, those due first in front: until when, and why",
	}, s.listWaiting)
	acting(s, api, "/waiting/", tags, s.applyToDelayed, []act{
		{"release-waiting", "release", protocol.SubjectWaitingNow, "Let messages go at once, without waiting for their time; it costs no try"},
		{"cancel-waiting", "cancel", protocol.SubjectWaitingCancel, "Remove waiting messages for good; they are counted as discarded"},
	})
}

func (s *Service) applyToDelayed(ctx context.Context, subject string, in *Selection, source admin.Source) (protocol.WaitingActReply, int64, error) {
	reply, err := admin.ActOnWaiting(ctx, s.nc, subject, []admin.Source{source}, protocol.WaitingActRequest{MessageID: in.MessageID, All: in.All, By: askedByHTTP})
	return reply, reply.Count, err
}

func (s *Service) listWaiting(ctx context.Context, in *waitingInput) (*answer[protocol.WaitingPage], error) {
	source, err := in.source()
	if err != nil {
		return nil, err
	}
	q := protocol.WaitingListRequest{Queue: source.Queue, Topic: source.Topic, Execution: source.Execution, After: in.After, Limit: in.Limit}
	page, err := mesh.Request[protocol.WaitingPage](ctx, s.nc, protocol.SubjectWaitingList, q)
	if err == nil && page.Total == 0 && len(page.Away) == 0 {
		err = admin.CheckExists(ctx, s.nc, source)
	}
	return answered(page, err)
}
