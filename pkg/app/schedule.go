package app

import (
	"cmp"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/pkg/client"
)

// Cron defines when a schedule ticks.
type Cron = client.Cron

// Schedule declares that the mesh enqueues the job with args at each tick of cron. To schedule a job more than once, give
// each Cron a Name. Schedule panics during Run, and Run reports an invalid schedule.
//
// Every worker declares all schedules of its program, also with Only. The newest definition among the live workers applies,
// and a schedule ends once the application has workers and none declares it. args and the headers may have 16 KiB in total.
// opts cannot set a delay, a DedupID or a UniqueKey.
func (j *ResultJob[A, R]) Schedule(cron Cron, args A, opts ...client.PublishOption) {
	m, err := encode(j.target, roleItem, args, opts)
	if err != nil {
		j.target.app.catalog.report("a schedule of "+j.target.String(), err)
		return
	}
	j.target.app.addSchedule(client.Schedule{Cron: cron, Job: new(m.message(""))}, m)
}

// Schedule declares that the mesh starts an execution at each tick of cron, as Start does. Its id is APPLICATION-NAME-TIME,
// so opts cannot include ExecutionID. See ResultJob.Schedule.
func (s *ResultStage[A, R]) Schedule(cron Cron, args A, opts ...StartOption) {
	s.target.app.scheduleStart(cron, s.Input(args), nil, opts)
}

// ScheduleAfter is like Schedule for an execution that begins with input, and has this final stage. See StartAfter.
func (s *ResultStage[A, R]) ScheduleAfter(cron Cron, args A, input Input, opts ...StartOption) {
	final, err := encode(s.target, roleFinal, args, nil)
	if err != nil {
		s.target.app.catalog.report("a schedule of "+s.target.String(), err)
		return
	}
	s.target.app.scheduleStart(cron, input, final, opts)
}

// ScheduleAfter is like [ResultStage.ScheduleAfter]. The handler reads the results of all messages outside inner joins.
func (s *JoinStage[A, T, R]) ScheduleAfter(cron Cron, args A, input Input, opts ...StartOption) {
	s.stage.ScheduleAfter(cron, args, input, opts...)
}

// scheduleStart declares a schedule that starts executions. final may be nil.
func (a *App) scheduleStart(cron Cron, input Input, final *outgoing, opts []StartOption) {
	placeholder := a.newExecutionID()
	s, err := a.planStart([]Input{input}, final, append([]StartOption{ExecutionID(placeholder)}, opts...))
	if err == nil && s.id != placeholder {
		err = invalidf("each tick determines the id of its execution: omit ExecutionID")
	}
	if err != nil {
		a.catalog.report("a schedule", err)
		return
	}
	messages := append([]*outgoing{input.message}, s.messages...) // s.messages starts with the final stage
	if s.onEnd != nil {
		messages = append(messages, s.onEnd)
	}
	a.addSchedule(client.Schedule{Cron: cron, Start: &s.Start}, messages...)
}

// addSchedule declares a schedule whose ticks store these messages. The first one provides the default name.
func (a *App) addSchedule(s client.Schedule, messages ...*outgoing) {
	s.Name = cmp.Or(s.Name, strings.TrimPrefix(messages[0].target.name, a.name+"."))
	if slices.ContainsFunc(messages, func(m *outgoing) bool { return m.object != nil }) {
		a.catalog.report("the schedule "+s.Name, invalidf("its arguments exceed the limit of 16 KiB: pass a reference to the data"))
	}
	a.catalog.change(func() {
		a.catalog.schedules = append(a.catalog.schedules, s)
		for _, m := range messages {
			m.target.isScheduled = true
			if m.onEnd != nil {
				m.onEnd.isScheduled = true
			}
		}
	})
}
