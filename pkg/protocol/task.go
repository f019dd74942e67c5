package protocol

import "time"

// TaskState is the state of a Task.
type TaskState string

// The states of a task. The last three are final.
const (
	TaskRunning   TaskState = "running"
	TaskPaused    TaskState = "paused" // by an operator or automatically; Task.Reason has the cause
	TaskCompleted TaskState = "completed"
	TaskCanceled  TaskState = "canceled"
	TaskFailed    TaskState = "failed"
)

// Task is a bulk operation that runs in the mesh, independently of the client that started it, and
// that survives restarts.
type Task struct {
	ID    string    `json:"id"`
	Kind  string    `json:"kind"` // "redrive" or "discard"
	State TaskState `json:"state"`
	// Reason explains why the task is paused or failed, or why a running task makes no progress.
	Reason string `json:"reason,omitempty"`
	// Selector selects the dead letters of a redrive or discard.
	Selector DLQSelector `json:"selector,omitzero"`
	Limit    int64       `json:"limit,omitempty"` // maximum number of messages; 0 is unlimited
	Rate     float64     `json:"rate,omitempty"`  // messages per second; 0 is unlimited
	// Total is the number of messages that matched when the task started, at most Limit.
	Total int64 `json:"total"`
	// Done is the number of messages processed so far.
	Done int64 `json:"done"`
	// Refused is the number of dead letters that were not redriven because their executions are closed.
	Refused int64 `json:"refused,omitempty"`
	// FailedAgain is the number of redriven messages that have become dead letters again.
	FailedAgain int64     `json:"failed_again,omitempty"`
	Actor       string    `json:"actor,omitempty"`
	CreatedAt   time.Time `json:"created_at"`
	UpdatedAt   time.Time `json:"updated_at"`
}
