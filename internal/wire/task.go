package wire

import "time"

// The kinds of tasks.
const (
	TaskRedrive = "redrive"
	TaskDiscard = "discard"
)

// DefaultMaxFailedPercent is the default of TaskStartRequest.MaxFailedPercent.
const DefaultMaxFailedPercent = 20

// TaskState is the state of a Task.
type TaskState string

// The states of a task. The last three are final.
const (
	TaskRunning   TaskState = "running"
	TaskPaused    TaskState = "paused" // by an operator or automatically; Task.Reason has the cause
	TaskCompleted TaskState = "completed"
	TaskCancelled TaskState = "cancelled"
	TaskFailed    TaskState = "failed"
)

// IsFinal reports whether a task in this state has ended.
func (s TaskState) IsFinal() bool { return s == TaskCompleted || s == TaskCancelled || s == TaskFailed }

// Task is a bulk operation that runs in the mesh, independently of the client that started it, and
// that survives restarts.
type Task struct {
	ID    string    `json:"id" audit:"task"`
	Kind  string    `json:"kind"` // "redrive" or "discard"
	State TaskState `json:"state" audit:"state"`
	// Reason explains why the task is paused or failed, or why a running task makes no progress.
	Reason string `json:"reason,omitempty"`
	// Selector selects the dead letters to process.
	Selector DLQSelector `json:"selector,omitzero"`
	Limit    int64       `json:"limit,omitempty"` // maximum number of messages; 0 is unlimited
	Rate     float64     `json:"rate,omitempty"`  // messages per second; 0 is unlimited
	// MaxFailedPercent is the percentage of redriven messages that may fail again before the task
	// pauses. With 100, the task never pauses.
	MaxFailedPercent int `json:"max_failed_percent,omitempty"`
	// Total is the number of messages that matched when the task started, at most Limit. A redrive does not count the
	// dead letters of skipped items.
	Total int64 `json:"total" audit:"total,always"`
	// Done is the number of messages processed so far.
	Done int64 `json:"done" audit:"done"`
	// Unconfirmed is the number of further messages that may have been processed, in batches whose
	// results were lost in a crash or timeout. They count against Limit.
	Unconfirmed int64 `json:"unconfirmed,omitempty"`
	// Refused is the number of dead letters that were not redriven because they are skipped, or pending messages hold
	// their unique keys. A dry run counts only the former.
	Refused int64 `json:"refused,omitempty"`
	// FailedAgain is the number of redriven messages that are dead letters again. It can still change after the task has
	// ended, because messages take time to fail, and can be redriven or discarded.
	FailedAgain int64     `json:"failed_again,omitempty"`
	Actor       string    `json:"actor,omitempty"`
	CreatedAt   time.Time `json:"created_at"`
	UpdatedAt   time.Time `json:"updated_at"`
	// Snapshot is set in the reply to a dry run, from format level 7 on. See TaskStartRequest.Snapshot.
	Snapshot string `json:"snapshot,omitempty"`
	// CountedAt is the time of the dry run whose snapshot limits the task, if any.
	CountedAt time.Time `json:"counted_at,omitzero"`
}

// TaskStartRequest starts a task that redrives or discards the dead letters that match a selector
// now. Dead letters that arrive later are not affected.
type TaskStartRequest struct {
	Selector DLQSelector `json:"selector,omitzero"`
	// All must be set if Selector is empty, so that an omitted selector cannot select everything by
	// accident.
	All   bool    `json:"all,omitempty"`
	Limit int64   `json:"limit,omitempty"` // maximum number of messages; 0 is unlimited
	Rate  float64 `json:"rate,omitempty"`  // messages per second; 0 is unlimited
	// MaxFailedPercent pauses a redrive when more than this percentage of its messages, and at least
	// 10, have become dead letters again. 0 selects DefaultMaxFailedPercent, and 100 never pauses.
	MaxFailedPercent int `json:"max_failed_percent,omitempty"`
	// DryRun only counts the messages. The reply is a completed Task without an ID.
	DryRun bool `json:"dry_run,omitempty"`
	// Snapshot is the Task.Snapshot of a dry run with the same kind and selector. The task then affects only the dead
	// letters that the dry run has counted.
	Snapshot string `json:"snapshot,omitempty"`
	// Actor identifies the requester in the task and in the history of redriven messages. It is
	// limited to 100 bytes.
	Actor string `json:"actor,omitempty"`
}

// TaskRequest reads, pauses or cancels a task.
type TaskRequest struct {
	ID    string `json:"id" audit:"task"`
	Actor string `json:"actor,omitempty"`
	// Applications hides the tasks whose selectors are not limited to these applications.
	Applications Applications `json:"applications,omitempty"`
}

// TaskResumeRequest resumes a paused task, or changes the settings of a running one. A setting of 0
// keeps its current value.
type TaskResumeRequest struct {
	ID               string  `json:"id" audit:"task"`
	Rate             float64 `json:"rate,omitempty" audit:"rate"`
	MaxFailedPercent int     `json:"max_failed_percent,omitempty" audit:"max_failed_percent"`
	Actor            string  `json:"actor,omitempty"`
	// Applications hides the tasks whose selectors are not limited to these applications.
	Applications Applications `json:"applications,omitempty"`
}

// TasksRequest lists tasks, newest first.
type TasksRequest struct {
	// Before lists only the tasks that were created before this time.
	Before time.Time `json:"before,omitzero"`
	// Applications hides the tasks whose selectors are not limited to these applications.
	Applications Applications `json:"applications,omitempty"`
}

// TasksPage is the reply to TasksRequest.
type TasksPage struct {
	Tasks []Task `json:"tasks"`
	// More reports that the page reached its size limit. To continue, set TasksRequest.Before to the
	// creation time of the last task.
	More bool `json:"more,omitempty"`
}
