package admin

import (
	"context"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// TaskClient starts, inspects and controls tasks.
type TaskClient struct{ client *Client }

// NewTaskClient returns a task client that uses the connection of c.
func NewTaskClient(c *Client) *TaskClient { return &TaskClient{c} }

// Start starts a task of the kind protocol.TaskRedrive or protocol.TaskDiscard. It starts none
// and returns NOT_FOUND for an unknown queue, topic or execution, UNSUPPORTED if the mesh's format level
// has no tasks, and UNAVAILABLE if the matching dead letters cannot be counted.
func (c *TaskClient) Start(ctx context.Context, kind string, q protocol.TaskStartRequest) (protocol.Task, error) {
	subject, known := map[string]string{protocol.TaskRedrive: protocol.SubjectTaskRedrive, protocol.TaskDiscard: protocol.SubjectTaskDiscard}[kind]
	if !known {
		return protocol.Task{}, protocol.Errorf(protocol.CodeInvalidArgs, "invalid task kind %.64q: must be %s or %s", kind, protocol.TaskRedrive, protocol.TaskDiscard)
	}
	if err := c.client.CheckExists(ctx, SourceOf(q.Selector)); err != nil {
		return protocol.Task{}, err
	}
	return mesh.Request[protocol.Task](ctx, c.client.nc, subject, q)
}

// Move starts a task that moves messages to another broker. It starts none and returns NOT_FOUND if the
// broker is unknown or no queue matches, CONFLICT if a queue is routed to another broker, UNSUPPORTED if the
// broker stores no messages, and UNAVAILABLE if the messages cannot be counted.
func (c *TaskClient) Move(ctx context.Context, q protocol.BrokerMoveRequest) (protocol.Task, error) {
	return mesh.Request[protocol.Task](ctx, c.client.nc, protocol.SubjectTaskMove, q)
}

// List returns all tasks that were created before q.Before, if it is set, newest first.
func (c *TaskClient) List(ctx context.Context, q protocol.TasksRequest) (protocol.TasksPage, error) {
	all := protocol.TasksPage{Tasks: []protocol.Task{}}
	for {
		page, err := mesh.Query[protocol.TasksPage](ctx, c.client.nc, protocol.SubjectTasks, q)
		all.Tasks = append(all.Tasks, page.Tasks...)
		if err != nil || !page.More || len(page.Tasks) == 0 {
			return all, err
		}
		q.Before = page.Tasks[len(page.Tasks)-1].CreatedAt
	}
}

// Get returns a task, or NOT_FOUND.
func (c *TaskClient) Get(ctx context.Context, q protocol.TaskRequest) (protocol.Task, error) {
	return mesh.Query[protocol.Task](ctx, c.client.nc, protocol.SubjectTaskShow, q)
}

// Pause pauses a task after its current batch. It returns CONFLICT if the task has ended.
func (c *TaskClient) Pause(ctx context.Context, q protocol.TaskRequest) (protocol.Task, error) {
	return mesh.Request[protocol.Task](ctx, c.client.nc, protocol.SubjectTaskPause, q)
}

// Resume resumes a task and changes its settings. It returns CONFLICT if the task has ended.
func (c *TaskClient) Resume(ctx context.Context, q protocol.TaskResumeRequest) (protocol.Task, error) {
	return mesh.Request[protocol.Task](ctx, c.client.nc, protocol.SubjectTaskResume, q)
}

// Cancel ends a task after its current batch. It returns CONFLICT if the task has completed or
// failed.
func (c *TaskClient) Cancel(ctx context.Context, q protocol.TaskRequest) (protocol.Task, error) {
	return mesh.Request[protocol.Task](ctx, c.client.nc, protocol.SubjectTaskCancel, q)
}
