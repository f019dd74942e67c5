package gateway

import (
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/admin"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type delayedInput struct {
	Source

	After string `query:"after" maxLength:"1000" doc:"The next field of the previous page."`
	Limit int    `query:"limit" minimum:"1" maximum:"1000" default:"50" doc:"Maximum number of results."`
}

func (s *Service) registerDelayed(api huma.API) {
	tags := []string{"delayed messages"}
	addOperation(api, huma.Operation{
		OperationID: "list-delayed", Method: http.MethodGet, Path: "/delayed", Tags: tags,
		Summary: "List delayed messages with their due times and reasons, earliest first",
	}, s.listDelayed)
	addBulkOperations(s, api, "/delayed/", tags, s.applyToDelayed, []bulkRoute{
		{"release-delayed", "release", protocol.SubjectDelayedRelease, "Release delayed messages immediately without consuming an attempt"},
		{"cancel-delayed", "cancel", protocol.SubjectDelayedCancel, "Permanently delete delayed messages and count them as discarded"},
	})
}

func (s *Service) applyToDelayed(ctx context.Context, subject string, in *Selection, source admin.Source) (protocol.DelayedOpReply, int64, error) {
	reply, err := admin.ApplyDelayedOp(ctx, s.nc, subject, []admin.Source{source}, protocol.DelayedOpRequest{MessageID: in.MessageID, All: in.All, Actor: actorHTTP})
	return reply, reply.Count, err
}

func (s *Service) listDelayed(ctx context.Context, in *delayedInput) (*response[protocol.DelayedPage], error) {
	source, err := in.source()
	if err != nil {
		return nil, err
	}
	q := protocol.DelayedListRequest{Queue: source.Queue, Topic: source.Topic, Execution: source.Execution, After: in.After, Limit: in.Limit}
	page, err := mesh.Request[protocol.DelayedPage](ctx, s.nc, protocol.SubjectDelayedList, q)
	if err == nil && page.Total == 0 && len(page.UnavailableBrokers) == 0 {
		err = admin.CheckExists(ctx, s.nc, source)
	}
	return respond(page, err)
}
