package httpapi

import (
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
)

type delayedInput struct {
	Source

	After string `query:"after" maxLength:"1000" doc:"The next field of the previous page."`
	Limit int    `query:"limit" minimum:"1" maximum:"1000" default:"50" doc:"Maximum number of results."`
}

// DelayedSelection selects the delayed messages to release or cancel.
type DelayedSelection struct {
	Selection
	Counted
}

func (s *DelayedSelection) resolve() (admin.Selection, error) {
	selected, err := s.Selection.resolve()
	selected.DryRun, selected.Snapshot = s.DryRun, s.Snapshot
	return selected, err
}

func (s *queueAPI) registerDelayed(api huma.API) {
	tags := []string{"delayed messages"}
	addOperation(api, viewer, huma.Operation{
		OperationID: "list-delayed", Metadata: perApplication(), Method: http.MethodGet, Path: "/delayed", Tags: tags,
		Summary: "List delayed messages with their due times and reasons, earliest first",
	}, s.listDelayed)
	addBulkOperations(s, api, "/delayed/", wire.OpDelayedRelease.OperationInfo, tags, (*DelayedSelection).resolve, func(r wire.DelayedOpReply) int64 { return r.Count }, []bulkRoute[wire.DelayedOpReply]{
		{"release-delayed", "release", "Release delayed messages immediately without consuming an attempt", admin.ReleaseDelayed},
		{"cancel-delayed", "cancel", "Permanently delete delayed messages and count them as discarded", admin.CancelDelayed},
	})
}

func (s *queueAPI) listDelayed(ctx context.Context, in *delayedInput) (*response[wire.DelayedPage], error) {
	source, err := in.source()
	if err != nil {
		return nil, err
	}
	q := wire.DelayedListRequest{Queue: source.Queue, Topic: source.Topic, Execution: source.Execution, After: in.After, Limit: in.Limit}
	page, err := mesh.Call(ctx, s.nc, wire.OpDelayedList, q)
	if err == nil && page.Total == 0 && len(page.UnavailableBrokers) == 0 {
		err = admin.CheckExists(ctx, s.nc, source)
	}
	return respond(page, err)
}
