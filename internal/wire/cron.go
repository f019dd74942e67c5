package wire

import (
	"strings"
	"time"

	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Headers of the messages that a cron schedule publishes. They are not reserved, so any publisher can
// set them.
const (
	// HeaderScheduleName is the name of the schedule.
	HeaderScheduleName = "x-schedule-name"
	// HeaderScheduleTick is the time for which the message was scheduled, in RFC 3339 and UTC.
	HeaderScheduleTick = "x-schedule-tick"
	// HeaderScheduleTrigger is the id of the trigger that has published the message. A regular tick lacks it.
	HeaderScheduleTrigger = "x-schedule-trigger"
)

// Limits of cron schedules.
const (
	// MaxSchedules is the maximum number of schedules in a mesh.
	MaxSchedules = 500
	// MaxApplicationSchedules is the maximum number of schedules that the workers of one application declare together.
	MaxApplicationSchedules = 100
	// MaxScheduleBytes limits the combined size of a schedule's payloads and headers.
	MaxScheduleBytes = 16 << 10
)

// RunSettings are the fields of clientwire.ExecutionStartRequest that a schedule sets for each of its executions.
type RunSettings struct {
	clientwire.Ending

	DeadlineMs  int64 `json:"deadline_ms,omitempty"`
	ResumableMs int64 `json:"resumable_ms,omitempty"`
	RetentionMs int64 `json:"retention_ms,omitempty"`
}

// ScheduleSpec defines a cron schedule, which publishes one message at each tick of its expression.
type ScheduleSpec struct {
	// RunSettings apply only with Start.
	RunSettings

	// Name identifies the schedule and matches [A-Za-z0-9_-]{1,64}. A declared schedule has the name APPLICATION.NAME.
	Name string `json:"name"`
	// Cron has five fields, or six of which the first is the second. It may also be @hourly, @daily,
	// @weekly, @monthly or @yearly.
	Cron string `json:"cron"`
	// TimeZone is the IANA name of the zone in which Cron is evaluated. The default is UTC.
	TimeZone string `json:"time_zone,omitempty"`
	// Exactly one of Queue, Topic and Start must be set. Queue is an execution's queue, such as run-1/parse, or
	// a named queue. Replies have its full name.
	Queue string `json:"queue,omitempty"`
	Topic string `json:"topic,omitempty"`
	// Start is a route. Each tick starts a new execution, named by ExecutionID, with one message for it.
	Start string `json:"start,omitempty"`
	// Function is required for a named queue, and Namespace then defaults to DefaultNamespace.
	Function  string `json:"function,omitempty"`
	Namespace string `json:"namespace,omitempty"`
	// Payload is the payload of each message. For a named queue, the default is the JSON value null.
	Payload []byte            `json:"payload,omitempty"`
	Headers map[string]string `json:"headers,omitempty"`
	// SkipIfPending skips a tick while the previous message is ready, delayed or running, or, with Start, while the
	// previous execution has not ended. It does not apply to a topic or to a queue on a remote broker.
	SkipIfPending bool `json:"skip_if_pending,omitempty"`
}

// ExecutionID returns the id of the execution that the schedule starts at a tick: APP-NAME-TICK, which is reserved for the
// application of its start route, or NAME-TICK if it has none or the id would be too long. TICK contains no hyphen.
func (s *ScheduleSpec) ExecutionID(tick time.Time) string {
	id := s.Name + "-" + tick.UTC().Format("20060102T150405Z")
	if scope.ApplicationOf(s.Name) != "" { // the name of a declared schedule already starts with APP
		return strings.ReplaceAll(id, ".", "-")
	}
	if application := scope.ApplicationOf(s.Start); application != "" && len(application+"-"+id) <= scope.MaxToken {
		return application + "-" + id
	}
	return id
}

// Schedule is a cron schedule with its state.
type Schedule struct {
	ScheduleSpec

	// Application is set if the workers of an application declare the schedule.
	Application string `json:"application,omitempty"`
	// Actor added or last replaced the schedule, at UpdatedAt. For a declared schedule, it is the name of a worker.
	Actor     string    `json:"actor,omitempty"`
	UpdatedAt time.Time `json:"updated_at"`
	// Paused reports whether the schedule publishes no ticks. PausedBy has paused it, at PausedAt.
	Paused   bool      `json:"paused,omitempty"`
	PausedBy string    `json:"paused_by,omitempty"`
	PausedAt time.Time `json:"paused_at,omitzero"`
	// EndedAt is when the application's workers ceased to declare the schedule. Replies include such a schedule only
	// while it is paused.
	EndedAt time.Time `json:"ended_at,omitzero"`
	// NextRun is the next tick to publish. It is in the past while that tick is being retried, and zero during a pause.
	NextRun time.Time `json:"next_run,omitzero"`
	// LastRun is the last tick that was published, as the message LastMessageID. With Start, there is no id.
	LastRun       time.Time `json:"last_run,omitzero"`
	LastMessageID string    `json:"last_message_id,omitempty"`
	// LastTrigger is the last trigger that was published. It changes neither LastRun nor NextRun.
	LastTrigger ScheduleTrigger `json:"last_trigger,omitzero"`
	// Skipped counts the ticks that SkipIfPending has skipped. The last one was LastSkipped.
	Skipped     int64     `json:"skipped,omitempty"`
	LastSkipped time.Time `json:"last_skipped,omitzero"`
	// Failing reports whether the most recent attempt to publish failed.
	Failing bool `json:"failing,omitempty"`
	// LastError describes the last failed attempt or skipped ticks. It remains after later successes only
	// if a tick was dropped or skipped.
	LastError   string    `json:"last_error,omitempty"`
	LastErrorAt time.Time `json:"last_error_at,omitzero"`
}

// ScheduleAddRequest adds a schedule. It changes nothing if the schedule exists with the same definition.
type ScheduleAddRequest struct {
	ScheduleSpec

	// Replace permits changing the definition of an existing schedule, which otherwise returns CONFLICT.
	Replace bool   `json:"replace,omitempty"`
	Actor   string `json:"actor,omitempty"`
}

// ScheduleAddReply is the reply to ScheduleAddRequest.
type ScheduleAddReply struct {
	Schedule Schedule `json:"schedule"`
	// Changed is false if the schedule already had the requested definition.
	Changed bool `json:"changed"`
}

// ScheduleRemoveRequest removes a schedule. Its published messages remain.
type ScheduleRemoveRequest struct {
	Name  string `json:"name" audit:"schedule"`
	Actor string `json:"actor,omitempty"`
}

// SchedulesRequest lists schedules in the order of their names.
type SchedulesRequest struct {
	// After is the last name of the previous page.
	After string `json:"after,omitempty"`
	// Applications selects the schedules that these applications declare.
	Applications Applications `json:"applications,omitempty"`
}

// SchedulesPage is the reply to SchedulesRequest.
type SchedulesPage struct {
	Schedules []Schedule `json:"schedules"`
	More      bool       `json:"more,omitempty"`
}
