package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/typed"
)

type scheduleCmd struct {
	Add     scheduleAddCmd     `cmd:"" help:"Publish a message at each tick of a cron expression."`
	Ls      scheduleLsCmd      `cmd:"" help:"List schedules with their state, next run and last run."`
	Show    scheduleShowCmd    `cmd:"" help:"Show a schedule with its state, headers and payload."`
	Pause   schedulePauseCmd   `cmd:"" help:"Stop a schedule's ticks until it is resumed."`
	Resume  scheduleResumeCmd  `cmd:"" help:"Continue a paused schedule with its next tick."`
	Trigger scheduleTriggerCmd `cmd:"" help:"Publish a schedule's message, or start its execution, now."`
	Rm      scheduleRmCmd      `cmd:"" help:"Remove a schedule, keeping its published messages."`
}

type scheduleAddCmd struct {
	Name      string   `arg:"" help:"Name of the schedule: letters, digits, _ and -."`
	Cron      string   `arg:"" help:"Cron expression in quotes: [SECOND] MINUTE HOUR DAY MONTH WEEKDAY, or @hourly, @daily, @weekly, @monthly or @yearly."`
	Payload   string   `arg:"" optional:"" help:"Message payload; - reads it from stdin. Default empty, or null for a job."`
	Queue     string   `help:"Publish to this queue: EXECUTION/ROUTE, or a named queue with --function." placeholder:"QUEUE" xor:"destination"`
	Topic     string   `help:"Publish to this topic." placeholder:"TOPIC" xor:"destination"`
	Start     string   `help:"Start a new execution at each tick, with the payload as input for this route. Its id is APPLICATION-NAME-TIME, or NAME-TIME if the route has no dot or the id would exceed 64 characters." placeholder:"ROUTE" xor:"destination"`
	Function  string   `help:"With a named queue: id of the function that runs the jobs." placeholder:"FUNCTION"`
	Namespace string   `help:"With --function: namespace of the function. Default: that of the queue's application, or else default." placeholder:"NAMESPACE"`
	TimeZone  string   `help:"IANA time zone of the expression, such as Europe/Berlin. Default UTC." placeholder:"ZONE"`
	Header    []string `short:"H" sep:"none" help:"Add a header. May be repeated." placeholder:"NAME=VALUE"`
	Label     []string `sep:"none" help:"Add a label to each message or execution. May be repeated, up to 8 labels of 256 bytes in total." placeholder:"NAME=VALUE"`
	Replace   bool     `help:"Replace an existing schedule of this name that has a different definition."`

	SkipIfPending bool `help:"Skip a tick while the previous message is ready, delayed or running, or the previous execution has not ended. Needs --start, or a queue on the builtin broker."`

	runFlags
}

func (c *scheduleAddCmd) Run(a *app) error {
	headers, err := parseHeaders(c.Header)
	if err != nil {
		return err
	}
	data, err := payload(a, c.Payload)
	if err != nil {
		return err
	}
	run, err := c.request(context.Background()) // the ticks do not continue the trace of this command
	if err != nil {
		return err
	}
	if headers, err = c.withOptionHeaders(headers, &run.Ending); err != nil {
		return err
	}
	q := wire.ScheduleAddRequest{
		Replace: c.Replace, Actor: actorName(),
		Name: c.Name, Cron: c.Cron, TimeZone: c.TimeZone, Queue: c.Queue, Topic: c.Topic, Function: c.Function, Namespace: c.Namespace,
		Start: c.Start, Payload: data, Headers: headers, SkipIfPending: c.SkipIfPending,
		Ending: run.Ending, DeadlineMs: run.DeadlineMs, ResumableMs: run.ResumableMs, RetentionMs: run.RetentionMs,
	}
	q.Canonicalize()
	return callAndShow(a, wire.OpScheduleAdd, q, func(a *app, reply *wire.ScheduleAddReply) {
		s, state := &reply.Schedule, "is unchanged"
		if reply.Changed {
			state = "publishes to " + scheduleDestination(s)
		}
		a.printf("schedule %s %s; %s", s.Name, state, describeNextRun(s))
	})
}

// withOptionHeaders adds the labels to headers. For a schedule of jobs, it also moves the on_end job there.
func (c *scheduleAddCmd) withOptionHeaders(headers map[string]string, e *clientwire.Ending) (map[string]string, error) {
	all := map[string]string{}
	maps.Copy(all, headers)
	labels, err := protocol.LabelsOf(c.Label)
	if len(labels) > 0 {
		all[protocol.HeaderLabels] = labels.String()
	}
	if e.OnEnd != nil && c.Function != "" {
		text, _ := json.Marshal(e.OnEnd) //nolint:errchkjson // its arguments are valid JSON
		all[protocol.HeaderOnEnd], e.OnEnd = string(text), nil
	}
	return all, err
}

type scheduleLsCmd struct{ watchFlags }

func (c *scheduleLsCmd) Run(a *app) error { return c.watchFlags.run(a, listSchedules) }

func listSchedules(a *app) error {
	schedules, err := visibleSchedules(a)
	if err != nil {
		return err
	}
	g := newGrid("NAME", "CRON", "TIME ZONE", "DESTINATION", "STATE", "NEXT RUN", "LAST RUN", "SKIPPED", "DECLARED BY", "LAST ERROR")
	for i := range schedules {
		s, lastError := &schedules[i], "-"
		if s.LastError != "" {
			lastError = ago(s.LastErrorAt) + ": " + abbreviate(s.LastError, 100)
		}
		declaredBy := "-"
		if s.Application != "" {
			declaredBy = abbreviate(s.Actor, 40)
		}
		g.row(s.Name, s.Cron, s.TimeZone, scheduleDestination(s), scheduleState(s), formatTick(s, s.NextRun), formatTick(s, s.LastRun), s.Skipped, declaredBy, lastError)
	}
	return a.showGrid(wire.SchedulesPage{Schedules: schedules}, g, "no schedules")
}

// visibleSchedules returns the schedules that the user may see. Every release serves the first request, but NATS denies
// it to an application's operator. That denial must not abort the command.
func visibleSchedules(a *app) ([]wire.Schedule, error) {
	first := *a
	first.ctx, first.abort = context.WithCancelCause(a.ctx)
	defer first.abort(nil)
	schedules, err := request(&first, admin.AllSchedules, wire.SchedulesRequest{})
	if first.denial() != nil {
		return request(a, admin.OwnSchedules, wire.SchedulesRequest{})
	}
	return schedules, err
}

type scheduleArg struct {
	Name string `arg:"" help:"Name of the schedule."`
}

type scheduleRmCmd struct{ scheduleArg }

func (c *scheduleRmCmd) Run(a *app) error {
	reply, err := call(a, wire.OpScheduleRemove, wire.ScheduleRemoveRequest{Name: c.Name, Actor: actorName()})
	if err != nil {
		return err
	}
	return a.show(reply, func() { a.printf("removed schedule %s", c.Name) })
}

func scheduleState(s *wire.Schedule) string {
	switch {
	case !s.EndedAt.IsZero():
		return "paused, undeclared"
	case s.Paused:
		return "paused"
	case s.Failing:
		return "failing"
	case s.LastSkipped.After(s.LastRun):
		return "skipping"
	default:
		return "ok"
	}
}

func describeNextRun(s *wire.Schedule) string {
	switch {
	case s.Paused:
		return "it has no ticks until `waybill schedule resume " + s.Name + "`"
	case !s.EndedAt.IsZero():
		return "it has ended, because no worker declares it"
	default:
		return "next run at " + formatTick(s, s.NextRun)
	}
}

func scheduleDestination(s *wire.Schedule) string {
	if s.Start != "" {
		prefix, _, _ := strings.CutLast(s.ExecutionID(s.NextRun), "-")
		return scope.ScopedName(prefix+"-TIME", s.Start)
	}
	if s.Function != "" {
		return s.Queue + " (" + s.Namespace + "/" + s.Function + ")"
	}
	return cmp.Or(s.Queue, scope.TopicPrefix+s.Topic)
}

// formatTick formats a tick in the schedule's time zone, or in UTC if this program does not know the zone.
func formatTick(s *wire.Schedule, tick time.Time) string {
	if tick.IsZero() {
		return "-"
	}
	if zone, err := typed.ParseZone(s.TimeZone); err == nil {
		tick = tick.In(zone)
	}
	return tick.Format(time.RFC3339)
}
