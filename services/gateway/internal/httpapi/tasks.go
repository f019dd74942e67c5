package httpapi

import (
	"cmp"
	"context"
	"net/http"

	"github.com/danielgtaylor/huma/v2"
	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
)

// taskAPI handles the operations on tasks.
type taskAPI struct{ nc *nats.Conn }

// NewTask is the body of a request that starts a task.
type NewTask struct {
	Kind             string       `json:"kind" enum:"redrive,discard" doc:"What to do with the selected dead letters."`
	Selector         TaskSelector `json:"selector,omitzero" required:"false" doc:"The dead letters to select. A dead letter must satisfy every field."`
	All              bool         `json:"all,omitempty" doc:"Select all dead letters. Required if selector is empty."`
	Limit            int64        `json:"limit,omitempty" minimum:"0" doc:"Maximum number of messages. 0 is unlimited."`
	Rate             float64      `json:"rate,omitempty" minimum:"0" doc:"Messages per second. 0 is unlimited."`
	MaxFailedPercent int          `json:"max_failed_percent,omitempty" minimum:"0" maximum:"100" doc:"Pause a redrive when more than this percentage of its messages, and at least 10, have failed again. 0 selects the default of 20, and 100 never pauses."`
	DryRun           bool         `json:"dry_run,omitempty" doc:"Only count the messages. The response has total but no id."`
	Snapshot         string       `json:"snapshot,omitempty" minLength:"1" doc:"The snapshot from a dry run with the same kind and selector. The task then affects only the dead letters that the dry run has counted."`
}

// TaskSettings is the optional body of a request that resumes a task.
type TaskSettings struct {
	Rate             float64 `json:"rate,omitempty" minimum:"0" doc:"New rate in messages per second. 0 keeps the current one."`
	MaxFailedPercent int     `json:"max_failed_percent,omitempty" minimum:"0" maximum:"100" doc:"New percentage of messages that may fail again. 0 keeps the current one, and 100 never pauses."`
}

type startTaskInput struct{ Body NewTask }

type taskInput struct {
	ID string `path:"id" doc:"The task's id."`
}

type resumeTaskInput struct {
	ID   string `path:"id" doc:"The task's id."`
	Body *TaskSettings
}

func registerTasks(api huma.API, nc *nats.Conn) {
	s, tags := &taskAPI{nc}, []string{"tasks"}
	addOperation(api, operator, huma.Operation{
		OperationID: "start-task", Metadata: perApplication(), Method: http.MethodPost, Path: "/tasks", Tags: tags,
		Summary:     "Start a task that redrives or discards dead letters",
		Description: "The task runs in the mesh and survives restarts. It affects only dead letters that exist when it starts.",
	}, s.start)
	addOperation(api, viewer, huma.Operation{
		OperationID: "list-tasks", Metadata: perApplication(), Method: http.MethodGet, Path: "/tasks", Tags: tags,
		Summary: "List the active tasks and the last 100 that ended, newest first",
	}, func(ctx context.Context, _ *struct{}) (*response[wire.TasksPage], error) {
		all, err := admin.AllTasks(ctx, s.nc, wire.TasksRequest{})
		return respond(wire.TasksPage{Tasks: all}, err)
	})
	addCall(api, nc, wire.OpTaskShow, huma.Operation{
		OperationID: "show-task", Method: http.MethodGet, Path: "/tasks/{id}", Tags: tags,
		Summary: "Show a task's settings and progress",
	}, byTaskID)
	addCall(api, nc, wire.OpTaskPause, huma.Operation{
		OperationID: "pause-task", Method: http.MethodPost, Path: "/tasks/{id}/pause", Tags: tags,
		Summary: "Pause a task", Description: "A task that has ended returns CONFLICT.",
	}, byTaskID)
	addCall(api, nc, wire.OpTaskResume, huma.Operation{
		OperationID: "resume-task", Method: http.MethodPost, Path: "/tasks/{id}/resume", Tags: tags,
		Summary: "Resume a paused task, or change a task's settings", Description: "A task that has ended returns CONFLICT.",
	}, func(in *resumeTaskInput) wire.TaskResumeRequest {
		settings := cmp.Or(in.Body, &TaskSettings{})
		return wire.TaskResumeRequest{ID: in.ID, Actor: actorHTTP, Rate: settings.Rate, MaxFailedPercent: settings.MaxFailedPercent}
	})
	addCall(api, nc, wire.OpTaskCancel, huma.Operation{
		OperationID: "cancel-task", Method: http.MethodPost, Path: "/tasks/{id}/cancel", Tags: tags,
		Summary: "End a task without processing its remaining messages", Description: "A task that has completed or failed returns CONFLICT.",
	}, byTaskID)
}

func byTaskID(in *taskInput) wire.TaskRequest {
	return wire.TaskRequest{ID: in.ID, Actor: actorHTTP}
}

func (s *taskAPI) start(ctx context.Context, in *startTaskInput) (*response[wire.Task], error) {
	b := &in.Body
	selector, err := admin.ResolveSelector(wire.DLQSelector(b.Selector))
	if err != nil {
		return nil, err
	}
	return respond(admin.StartTask(ctx, s.nc, b.Kind, wire.TaskStartRequest{
		Selector: selector, All: b.All, Limit: b.Limit, Rate: b.Rate, MaxFailedPercent: b.MaxFailedPercent, DryRun: b.DryRun,
		Snapshot: b.Snapshot, Actor: actorHTTP,
	}))
}
