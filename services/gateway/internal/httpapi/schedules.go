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

type triggerScheduleInput struct {
	Name string `path:"name" doc:"The schedule's name."`
	ID   string `query:"id" doc:"The trigger's id: up to 64 letters, digits, _ and -. Set it to repeat the request safely after a timeout. The default is random."`
}

// registerSchedules registers the operations on cron schedules.
func registerSchedules(api huma.API, nc *nats.Conn) {
	tags := []string{"schedules"}
	addOperation(api, viewer, huma.Operation{
		OperationID: "list-schedules", Method: http.MethodGet, Path: "/schedules", Tags: tags,
		Summary: "List all cron schedules with their next and last runs, ordered by name", Metadata: perApplication(),
	}, func(ctx context.Context, _ *struct{}) (*response[wire.SchedulesPage], error) {
		list := admin.AllSchedules
		if user := callerOf(ctx); user != nil && !user.Restrictions.IsZero() {
			list = admin.OwnSchedules
		}
		all, err := list(ctx, nc, wire.SchedulesRequest{})
		return respond(wire.SchedulesPage{Schedules: all}, err)
	})
	named := func(in *scheduleInput) wire.ScheduleRequest {
		return wire.ScheduleRequest{Name: in.Name, Actor: actorHTTP}
	}
	addCall(api, nc, wire.OpScheduleShow, huma.Operation{
		OperationID: "show-schedule", Method: http.MethodGet, Path: "/schedules/{name}", Tags: tags,
		Summary: "Show a cron schedule with its state, headers and payload", Description: "Payloads are in base64.",
	}, named)
	addCall(api, nc, wire.OpSchedulePause, huma.Operation{
		OperationID: "pause-schedule", Method: http.MethodPost, Path: "/schedules/{name}/pause", Tags: tags,
		Summary:     "Stop the ticks of a cron schedule until it is resumed",
		Description: "Neither a deployment nor a replacement undoes the pause. `changed` is false if the schedule was already paused.",
	}, named)
	addCall(api, nc, wire.OpScheduleResume, huma.Operation{
		OperationID: "resume-schedule", Method: http.MethodPost, Path: "/schedules/{name}/resume", Tags: tags,
		Summary:     "Continue a paused cron schedule with its next tick",
		Description: "The ticks of the pause are not published. `changed` is false if the schedule was not paused.",
	}, named)
	addOperation(api, wire.OpScheduleTrigger.Role, huma.Operation{
		OperationID: "trigger-schedule", Method: http.MethodPost, Path: "/schedules/{name}/trigger", Tags: tags,
		Summary: "Publish the message of a cron schedule, or start its execution, now", Metadata: metadataOf(wire.OpScheduleTrigger.OperationInfo),
		Description: "It works during a pause, and does not move the regular ticks. A request with the `id` of an earlier one returns the earlier result. " +
			"With `skip_if_pending`, it returns CONFLICT while the previous run is pending.",
	}, func(ctx context.Context, in *triggerScheduleInput) (*response[wire.ScheduleTriggerReply], error) {
		return respond(admin.TriggerSchedule(ctx, nc, wire.ScheduleTriggerRequest{Name: in.Name, ID: in.ID, Actor: actorHTTP}))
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
