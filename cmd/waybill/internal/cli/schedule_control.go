package cli

import (
	"maps"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
)

type schedulePauseCmd struct{ scheduleArg }

func (c *schedulePauseCmd) Run(a *app) error {
	return c.setPaused(a, wire.OpSchedulePause, "is paused", "was already paused")
}

type scheduleResumeCmd struct{ scheduleArg }

func (c *scheduleResumeCmd) Run(a *app) error {
	return c.setPaused(a, wire.OpScheduleResume, "is resumed", "was not paused")
}

func (c *scheduleArg) setPaused(a *app, op wire.Operation[wire.ScheduleRequest, wire.SchedulePauseReply], changed, unchanged string) error {
	return callAndShow(a, op, wire.ScheduleRequest{Name: c.Name, Actor: actorName()}, func(a *app, reply *wire.SchedulePauseReply) {
		state := unchanged
		if reply.Changed {
			state = changed
		}
		a.printf("schedule %s %s; %s", c.Name, state, describeNextRun(&reply.Schedule))
	})
}

type scheduleTriggerCmd struct {
	scheduleArg

	ID string `help:"Id of the trigger: up to 64 letters, digits, _ and -. Repeating the command with the same id publishes no second message. Default random." placeholder:"ID"`
}

func (c *scheduleTriggerCmd) Run(a *app) error {
	q := wire.ScheduleTriggerRequest{Name: c.Name, ID: c.ID, Actor: actorName()}
	return requestAndShow(a, requestTimeout, admin.TriggerSchedule, q, func(a *app, reply *wire.ScheduleTriggerReply) {
		state := "was triggered"
		if reply.Duplicate {
			state = "was already triggered with this id"
		}
		a.printf("schedule %s %s: %s", c.Name, state, describeTriggered(reply.Execution, reply.MessageID))
	})
}

func describeTriggered(execution, messageID string) string {
	if execution != "" {
		return "execution " + execution
	}
	return "message " + messageID
}

type scheduleShowCmd struct{ scheduleArg }

func (c *scheduleShowCmd) Run(a *app) error {
	return callAndShow(a, wire.OpScheduleShow, wire.ScheduleRequest{Name: c.Name}, func(a *app, s *wire.Schedule) {
		a.printField("name", s.Name)
		a.printField("cron", s.Cron)
		a.printField("time zone", s.TimeZone)
		a.printField("destination", scheduleDestination(s))
		printScheduleState(a, s)
		printRunSettings(a, &s.RunSettings)
		for _, name := range slices.Sorted(maps.Keys(s.Headers)) {
			a.printField("header", name+": "+s.Headers[name])
		}
		a.printf("payload\n%s", indented(payloadText(s.Payload)))
		if s.Final != nil {
			a.printf("final payload\n%s", indented(payloadText(s.Final.Data)))
		}
		if s.OnEnd != nil && len(s.OnEnd.Args) > 0 {
			a.printf("on end arguments\n%s", indented(payloadText(s.OnEnd.Args)))
		}
	})
}

func printScheduleState(a *app, s *wire.Schedule) {
	by := func(at time.Time, actor string) string {
		if actor == "" {
			return formatTick(s, at)
		}
		return formatTick(s, at) + " by " + actor
	}
	a.printField("application", s.Application)
	a.printField("defined", by(s.UpdatedAt, s.Actor))
	a.printField("state", scheduleState(s))
	if s.Paused {
		a.printField("paused", by(s.PausedAt, s.PausedBy))
	}
	a.printField("next run", formatTick(s, s.NextRun))
	a.printField("last run", formatTick(s, s.LastRun))
	if t := &s.LastTrigger; t.ID != "" {
		a.printField("last trigger", by(t.At, t.Actor)+": "+describeTriggered(t.Execution, t.MessageID))
	}
	if s.SkipIfPending {
		a.printField("skip if pending", plural(s.Skipped, "tick", "ticks")+" skipped")
	}
	if s.LastError != "" {
		a.printField("last error", ago(s.LastErrorAt)+": "+s.LastError)
	}
}

func printRunSettings(a *app, r *wire.RunSettings) {
	if r.Final != nil {
		a.printField("final", r.Final.Route)
	}
	if r.OnEnd != nil {
		a.printField("on end", r.OnEnd.Queue+" ("+r.OnEnd.Namespace+"/"+r.OnEnd.Function+")")
	}
	printDuration := func(label string, ms int64) {
		if ms > 0 {
			a.printField(label, (time.Duration(ms) * time.Millisecond).String())
		}
	}
	printDuration("deadline", r.DeadlineMs)
	printDuration("resumable", r.ResumableMs)
	printDuration("retention", r.RetentionMs)
}
