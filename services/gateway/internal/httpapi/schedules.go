package httpapi

import (
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
)

type addScheduleInput struct {
	Replace bool `query:"replace" doc:"Replace an existing schedule of this name. Without it, a different definition returns CONFLICT."`
	Body    wire.ScheduleSpec
}

type scheduleInput struct {
	Name string `path:"name" doc:"The schedule's name."`
}

// registerSchedules registers the operations on cron schedules.
func registerSchedules(api huma.API, nc *nats.Conn) {
	tags := []string{"schedules"}
	addOperation(api, viewer, huma.Operation{
		OperationID: "list-schedules", Method: http.MethodGet, Path: "/schedules", Tags: tags,
		Summary: "List all cron schedules with their next and last runs, ordered by name",
	}, func(ctx context.Context, _ *struct{}) (*response[wire.SchedulesPage], error) {
		all, err := admin.AllSchedules(ctx, nc, wire.SchedulesRequest{})
		return respond(wire.SchedulesPage{Schedules: all}, err)
	})
	addCall(api, nc, wire.OpScheduleAdd, huma.Operation{
		OperationID: "add-schedule", Method: http.MethodPost, Path: "/schedules", Tags: tags,
		Summary: "Add a cron schedule that publishes one message at each tick",
		Description: "Set `topic`, `queue`, or `start` for the first route of a new execution at each tick. " +
			"Only `start` takes `final`, `on_end`, `deadline_ms`, `resumable_ms` and `retention_ms`. " +
			"A named queue also needs `function`. Payloads are in base64. " +
			"Repeating a request changes nothing, and `changed` is then false.",
	}, func(in *addScheduleInput) wire.ScheduleAddRequest {
		in.Body.Canonicalize()
		return wire.ScheduleAddRequest{ScheduleSpec: in.Body, Replace: in.Replace, Actor: actorHTTP}
	})
	addOperation(api, wire.OpScheduleRemove.Role, huma.Operation{
		OperationID: "remove-schedule", Method: http.MethodDelete, Path: "/schedules/{name}", Tags: tags,
		Summary: "Remove a cron schedule and keep the messages that it has published",
	}, func(ctx context.Context, in *scheduleInput) (*empty, error) {
		_, err := mesh.Call(ctx, nc, wire.OpScheduleRemove, wire.ScheduleRemoveRequest{Name: in.Name, Actor: actorHTTP})
		return nil, err
	})
}
