package wire

import "time"

// MaxScheduleTriggers is the number of triggers that a schedule remembers in order to recognize a repeated request.
const MaxScheduleTriggers = 16

// ScheduleRequest shows, pauses or resumes a schedule. A pause lasts until the schedule is resumed or removed, and its
// ticks are never published. Pausing needs format.ScheduleControls.
type ScheduleRequest struct {
	Name  string `json:"name" audit:"schedule"`
	Actor string `json:"actor,omitempty"`
}

// SchedulePauseReply is the reply to a pause or a resume.
type SchedulePauseReply struct {
	Schedule Schedule `json:"schedule"`
	// Changed is false if the schedule already was in the requested state.
	Changed bool `json:"changed" audit:"changed,always"`
}

// ScheduleTriggerRequest publishes a schedule's message once, even during a pause. It returns CONFLICT if SkipIfPending
// would skip a tick now, and needs format.ScheduleControls.
type ScheduleTriggerRequest struct {
	Name string `json:"name" audit:"schedule"`
	// ID is required and matches [A-Za-z0-9_-]{1,64}. A request with the id of one of the schedule's last
	// MaxScheduleTriggers triggers publishes no second message.
	ID    string `json:"id" audit:"trigger"`
	Actor string `json:"actor,omitempty"`
}

// ScheduleTrigger is a run of a schedule that an operator has requested.
type ScheduleTrigger struct {
	ID    string `json:"id"`
	Actor string `json:"actor,omitempty"`
	// At is the time of the first request with this id. The message has it in HeaderScheduleTick.
	At time.Time `json:"at"`
	// Execution is set if the schedule starts executions, and MessageID otherwise.
	Execution string `json:"execution,omitempty"`
	MessageID string `json:"message_id,omitempty"`
}

// ScheduleTriggerReply is the reply to ScheduleTriggerRequest. It has the fields of the ScheduleTrigger.
type ScheduleTriggerReply struct {
	ID        string    `json:"id"`
	At        time.Time `json:"at"`
	Execution string    `json:"execution,omitempty" audit:"execution"`
	MessageID string    `json:"message_id,omitempty" audit:"message"`
	// Duplicate reports that an earlier request with this id is known to have been published.
	Duplicate bool `json:"duplicate,omitempty" audit:"duplicate"`
}

// HasSchedule reports whether a is empty or lists the application that declares the schedule with the given name.
func (a Applications) HasSchedule(name string) bool { return a.HasQueue(name) } // both have the form APPLICATION.NAME

// requireSchedule refuses the schedules that operators have added too, because those can have any destinations.
func (a Applications) requireSchedule(name string) error {
	if !a.HasSchedule(name) {
		return a.forbid("%.300q is not a schedule that they declare (see `waybill schedule ls`)", name)
	}
	return nil
}

// Confine implements Confinable.
func (q *SchedulesRequest) Confine(own Applications) error { return own.narrow(&q.Applications) }

// Confine implements Confinable.
func (q *ScheduleRequest) Confine(own Applications) error { return own.requireSchedule(q.Name) }

// Confine implements Confinable.
func (q *ScheduleTriggerRequest) Confine(own Applications) error { return own.requireSchedule(q.Name) }
