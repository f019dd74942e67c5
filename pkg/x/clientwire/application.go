package clientwire

import "github.com/waybill-mq/waybill/pkg/protocol"

// Application is a worker's declaration of its application's queues. For each queue, the newest options among the live
// workers apply, and an operator's definition overrides them. Options are as old as the first worker that declared them.
type Application struct {
	// Name and a dot start the name of each of the application's routes and named queues.
	Name string `json:"name"`
	// UptimeMs is the time since the worker started. It orders the workers without relying on their clocks.
	UptimeMs int64 `json:"uptime_ms"`
	// Concurrency is the number of handlers that the worker runs at once, for all of its stages and functions together.
	// With 0, only their own limits apply.
	Concurrency int `json:"concurrency,omitempty"`
	// Queues maps */ROUTE, or the name of a named queue, to its complete options. An unset option has its default.
	Queues map[string]protocol.QueueOptions `json:"queues,omitempty"`
	// Schedules holds all schedules of the application, also those of jobs and stages that the worker does not serve.
	Schedules []DeclaredSchedule `json:"schedules,omitempty"`
}

// DeclaredSchedule is a cron schedule of an application. Each tick enqueues a job or starts an execution.
type DeclaredSchedule struct {
	// Ending, DeadlineMs, ResumableMs and RetentionMs are those of an ExecutionStartRequest, and need Start.
	Ending

	// Name is unique within the application. In the mesh, the schedule has the name APPLICATION.NAME.
	Name string `json:"name"`
	Cron string `json:"cron"`
	// TimeZone is the IANA name of the zone in which Cron is evaluated. The default is UTC.
	TimeZone string `json:"time_zone,omitempty"`
	// Queue is the named queue of a job, and Function is its id in the application's namespace.
	Queue    string `json:"queue,omitempty"`
	Function string `json:"function,omitempty"`
	// Start is the first route of each execution. It replaces Queue and Function.
	Start   string            `json:"start,omitempty"`
	Payload []byte            `json:"payload,omitempty"` // base64 in JSON
	Headers map[string]string `json:"headers,omitempty"`
	// SkipIfPending skips a tick while the previous job or execution is unfinished.
	SkipIfPending bool  `json:"skip_if_pending,omitempty"`
	DeadlineMs    int64 `json:"deadline_ms,omitempty"`
	ResumableMs   int64 `json:"resumable_ms,omitempty"`
	RetentionMs   int64 `json:"retention_ms,omitempty"`
}
