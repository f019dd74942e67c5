package cli

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type taskCmd struct {
	Ls     taskLsCmd     `cmd:"" help:"List tasks, newest first."`
	Show   taskShowCmd   `cmd:"" help:"Show a task's settings and progress."`
	Pause  taskPauseCmd  `cmd:"" help:"Pause a task."`
	Resume taskResumeCmd `cmd:"" help:"Resume a paused task, or change a task's rate."`
	Cancel taskCancelCmd `cmd:"" help:"End a task without processing its remaining messages."`
}

type taskLsCmd struct{ watchFlags }

func (c *taskLsCmd) Run(a *app) error { return c.watchFlags.run(a, listTasks) }

func listTasks(a *app) error {
	tasks, err := request(a, admin.AllTasks, wire.TasksRequest{})
	if err != nil {
		return err
	}
	g := newGrid("ID", "KIND", "STATE", "DONE", "TOTAL", "FAILED AGAIN", "STARTED", "SELECTOR", "REASON")
	for _, t := range tasks {
		g.row(t.ID, t.Kind, string(t.State), t.Done, t.Total, t.FailedAgain, ago(t.CreatedAt), abbreviate(describeSelector(&t.Selector), 50), abbreviate(t.Reason, 60))
	}
	return a.showGrid(wire.TasksPage{Tasks: tasks}, g, "no tasks")
}

type taskID struct {
	ID string `arg:"" help:"Task id, as printed by task ls."`
}

// apply sends a request about the task and prints the task.
func (c *taskID) apply(a *app, op wire.Operation[wire.TaskRequest, wire.Task]) error {
	return callAndShow(a, op, wire.TaskRequest{ID: c.ID, Actor: actorName()}, printTask)
}

type taskShowCmd struct {
	taskID

	Follow bool `short:"f" help:"Show the progress until the task stops running. Exits with 1 unless the task completes."`
}

func (c *taskShowCmd) Run(a *app) error {
	if !c.Follow {
		return c.apply(a, wire.OpTaskShow)
	}
	t, err := call(a, wire.OpTaskShow, wire.TaskRequest{ID: c.ID})
	if err == nil {
		err = followTask(a, &t)
	}
	if err != nil {
		return err
	}
	return cmp.Or(a.show(t, func() { printTask(a, &t) }), checkCompleted(a, &t))
}

type taskPauseCmd struct{ taskID }

func (c *taskPauseCmd) Run(a *app) error { return c.apply(a, wire.OpTaskPause) }

type taskCancelCmd struct{ taskID }

func (c *taskCancelCmd) Run(a *app) error { return c.apply(a, wire.OpTaskCancel) }

type taskResumeCmd struct {
	taskID

	Rate      *float64 `help:"Change the rate to this many messages per second, or to a rate such as 100/1m." placeholder:"RATE" type:"per-second"`
	MaxFailed *int     `type:"percent" help:"Change the percentage of redriven messages that may fail again before the task pauses; 100 never pauses." placeholder:"PERCENT"`
}

func (c *taskResumeCmd) Run(a *app) error {
	percent, err := maxFailedPercent(c.MaxFailed)
	if err != nil {
		return err
	}
	rate, err := taskRate(c.Rate)
	if err != nil {
		return err
	}
	return callAndShow(a, wire.OpTaskResume, wire.TaskResumeRequest{ID: c.ID, Actor: actorName(), Rate: rate, MaxFailedPercent: percent}, printTask)
}

// taskRate returns the value of --rate, or 0 if the flag is not set. It rejects an explicit 0, which
// the mesh would treat as no limit.
func taskRate(flag *float64) (float64, error) {
	switch {
	case flag == nil:
		return 0, nil
	case *flag == 0:
		return 0, protocol.Errorf(protocol.CodeInvalidArgs, "invalid --rate 0: must be above 0; to stop a task, use `waybill task pause`")
	default:
		return *flag, nil
	}
}

// maxFailedPercent returns the value of --max-failed, or 0 if the flag is not set.
func maxFailedPercent(flag *int) (int, error) {
	switch {
	case flag == nil:
		return 0, nil
	case *flag < 1 || *flag > 100:
		return 0, protocol.Errorf(protocol.CodeInvalidArgs, "invalid --max-failed %d: must be a percentage from 1 to 100 (100 never pauses the task)", *flag)
	default:
		return *flag, nil
	}
}

func printTask(a *app, t *wire.Task) {
	line := func(isSet bool, name, format string, args ...any) {
		if isSet {
			a.printField(name, fmt.Sprintf(format, args...))
		}
	}
	line(true, "id", "%s", t.ID)
	line(true, "kind", "%s", t.Kind)
	line(true, "state", "%s", t.State)
	line(t.Reason != "", "reason", "%s", t.Reason)
	line(true, "selector", "%s", describeSelector(&t.Selector))
	line(true, "done", "%v of %v", count(t.Done), count(t.Total))
	line(t.Unconfirmed > 0, "unconfirmed", "up to %v more, in batches that a crash or timeout interrupted", count(t.Unconfirmed))
	line(t.Refused > 0, "refused", "%v, because they are skipped or pending messages hold their unique keys", count(t.Refused))
	line(t.Kind == wire.TaskRedrive, "failed again", "%v", count(t.FailedAgain))
	line(t.MaxFailedPercent > 0, "max failed", "%d%%", t.MaxFailedPercent)
	line(t.Limit > 0, "limit", "%v", count(t.Limit))
	line(t.Rate > 0, "rate", "%v/s", t.Rate)
	line(true, "started", "%s by %s", t.CreatedAt.Format(time.RFC3339), cmp.Or(t.Actor, unknown))
	line(true, "updated", "%s", t.UpdatedAt.Format(time.RFC3339))
}

// describeSelector returns the command-line arguments that select the same dead letters as s.
func describeSelector(s *wire.DLQSelector) string {
	var words []string
	add := func(flag, value string) {
		if value != "" {
			words = append(words, strings.TrimSpace(flag+" "+shellQuote(value)))
		}
	}
	add("", s.Queue)
	if s.Topic != "" {
		add("", "/topic/"+s.Topic)
	}
	add("--execution", s.Execution)
	add("--cause", s.Cause)
	add("--error", s.Error)
	add("--search", s.Search)
	for _, pair := range labelPairs(s.Labels) {
		add("--label", pair)
	}
	add("--task", s.Task)
	add("--filter", string(s.Filter))
	if !s.Since.IsZero() {
		add("--since", s.Since.Format(time.RFC3339))
	}
	if !s.Until.IsZero() {
		add("--until", s.Until.Format(time.RFC3339))
	}
	words = append(words, s.MessageIDs...)
	text := cmp.Or(strings.Join(words, " "), "--all")
	if len(s.Applications) > 0 {
		text += " (only " + strings.Join(s.Applications, ", ") + ")"
	}
	return text
}

// followTask updates t until the task stops running or the command is interrupted. It shows the
// progress on a terminal, and prints the reason whenever the task waits. It outlasts an outage of the
// mesh, as the task does.
func followTask(a *app, t *wire.Task) error {
	nc, err := a.connect()
	if err != nil {
		return fmt.Errorf("cannot follow task %s, which continues: %w", t.ID, err)
	}
	defer nc.Close()
	display := progressLine{a: a, began: time.Now(), first: t.Done}
	defer display.clear()
	for interval := progressEvery / 16; t.State == wire.TaskRunning && mesh.Sleep(a.ctx, interval); interval = min(2*interval, progressEvery) {
		ctx, cancel := context.WithTimeout(a.ctx, connectTimeout)
		next, err := mesh.Call(ctx, nc, wire.OpTaskShow, wire.TaskRequest{ID: t.ID})
		cancel()
		switch {
		case err == nil:
			*t = next
			display.update(t, t.Reason)
		case a.ctx.Err() != nil:
		case isTransient(err) && !nc.IsClosed():
			display.update(t, "waiting: the dlq service is not responding")
		default:
			return fmt.Errorf("cannot follow task %s, which may continue: %w", t.ID, err)
		}
	}
	return nil
}

// checkCompleted returns an error with the next step unless t has completed.
func checkCompleted(a *app, t *wire.Task) error {
	switch t.State {
	case wire.TaskCompleted:
		return nil
	case wire.TaskRunning:
		return fmt.Errorf("detached from task %s, which continues in the mesh\n  next: follow it with %s, or stop it with %s",
			t.ID, a.command("task show --follow "+t.ID), a.command("task cancel "+t.ID))
	case wire.TaskPaused:
		return fmt.Errorf("task %s is paused: %s\n  next: %s, or %s", t.ID, t.Reason, a.command("task resume "+t.ID), a.command("task cancel "+t.ID))
	default:
		return fmt.Errorf("task %s ended as %s: %s", t.ID, t.State, t.Reason)
	}
}
