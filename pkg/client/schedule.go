package client

import (
	"context"
	"fmt"
	"maps"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Cron defines when a schedule ticks.
type Cron struct {
	// Expression has five fields, such as "30 2 * * mon-fri", or six of which the first is the second. It may also be
	// @hourly, @daily, @weekly, @monthly or @yearly.
	Expression string
	// TimeZone is the IANA name of the zone in which Expression is evaluated. The default is UTC.
	TimeZone string
	// Name identifies the schedule within its application, across deployments. It has 1 to 64 letters, digits, _, - or
	// dots. In package app, the default is the name of the job or first stage.
	Name string
	// SkipIfPending skips a tick while the previous job or execution is unfinished. For a job, it needs the builtin broker.
	SkipIfPending bool
}

// Schedule is a cron schedule of an application. Exactly one of Job and Start must be set. Their data and headers are
// limited to 16 KiB in total, and cannot have a delay, a DedupID or a UniqueKey.
type Schedule struct {
	Cron

	// Job is the message to a Job of the application that each tick stores.
	Job *Message
	// Start describes the execution that each tick starts. It must have one input. Its destinations name any one
	// execution, which each tick replaces with its own.
	Start *Start
}

// Schedules declares all schedules of an application. It must follow the option Application. Package app sets this option,
// and most programs should use that package instead.
func Schedules(schedules ...Schedule) Option {
	return connectFunc(func(o *options) error {
		if o.application == nil {
			return protocol.Errorf(protocol.CodeInvalidArgs, "Schedules applies only to an application's worker: pass it after the option Application")
		}
		for _, s := range schedules {
			declared, err := s.encode(context.Background()) // ticks do not continue the trace of the worker's start
			if err != nil {
				return fmt.Errorf("failed to declare the schedule %.100q: %w", s.Name, err)
			}
			o.application.schedules = append(o.application.schedules, declared)
		}
		return nil
	})
}

func (s Schedule) encode(ctx context.Context) (clientwire.DeclaredSchedule, error) {
	d := clientwire.DeclaredSchedule{Name: s.Name, Cron: s.Expression, TimeZone: s.TimeZone, SkipIfPending: s.SkipIfPending}
	switch {
	case s.Job != nil && s.Start == nil:
		msg, err := s.Job.encode(ctx)
		if err != nil {
			return d, err
		}
		delete(msg.Header, protocol.HeaderFunction)
		d.Queue, d.Function, d.Payload, d.Headers = s.Job.To.shardKey, s.Job.To.function, s.Job.Data, firstValues(msg.Header)
	case s.Job == nil && s.Start != nil && len(s.Start.Input) == 1:
		q, err := s.Start.encode(ctx, scope.ExecutionOf(s.Start.Input[0].To.shardKey))
		if err != nil {
			return d, err
		}
		d.Start, d.Payload, d.Headers = q.Input[0].Route, q.Input[0].Data, q.Input[0].Headers
		if len(q.Labels) > 0 { // an execution takes the labels of its input
			d.Headers = map[string]string{}
			maps.Copy(d.Headers, q.Input[0].Headers)
			d.Headers[protocol.HeaderLabels] = q.Labels.String()
		}
		d.Ending, d.DeadlineMs, d.ResumableMs, d.RetentionMs = q.Ending, q.DeadlineMs, q.ResumableMs, q.RetentionMs
	default:
		return d, protocol.Errorf(protocol.CodeInvalidArgs, "it needs exactly one message: set Job, or Start with one Input")
	}
	return d, nil
}
