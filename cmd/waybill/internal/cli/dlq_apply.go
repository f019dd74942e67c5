package cli

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/ops/task"
	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

type dlqRedriveCmd struct {
	dlqApplyFlags

	MaxFailed *int `type:"percent" help:"Pause the task when more than this percentage of the redriven messages, and at least 10, have failed again; 100 never pauses. Default 20, or 100 if the command names only a queue, an execution or --all." placeholder:"PERCENT"`
}

func (c *dlqRedriveCmd) Run(a *app) error {
	percent, err := maxFailedPercent(c.MaxFailed)
	if err != nil {
		return err
	}
	return c.run(a, &dlqAction{kind: wire.TaskRedrive, past: "redrove", direct: wire.OpDLQRedrive.Subject, maxFailedPercent: percent})
}

type dlqDiscardCmd struct {
	dlqApplyFlags
	confirmFlag
}

func (c *dlqDiscardCmd) Run(a *app) error {
	return c.run(a, &dlqAction{kind: wire.TaskDiscard, past: "discarded", direct: wire.OpDLQDiscard.Subject, confirm: &c.confirmFlag})
}

// dlqAction holds the differences between dlq redrive and dlq discard.
type dlqAction struct {
	kind string // of the task
	past string // the verb in the result
	// direct is the subject that applies the action in one request, without a task.
	direct           string
	confirm          *confirmFlag // nil if the action needs no confirmation
	maxFailedPercent int
}

const discardQuestion = "Discard the dead letters"

// dlqApplyFlags are the arguments and flags that dlq redrive and dlq discard share.
type dlqApplyFlags struct {
	dlqSelector

	All    bool     `help:"Select the dead letters of all queues."`
	DryRun bool     `help:"Count the selected dead letters and change nothing."`
	Limit  *int64   `help:"Maximum number of dead letters. Default unlimited." placeholder:"N"`
	Rate   *float64 `help:"Maximum number of dead letters per second, or a rate such as 100/1m. Default unlimited." placeholder:"RATE" type:"per-second"`
	Detach bool     `short:"d" help:"Print the task's id and return without waiting for the task."`
}

func (f *dlqApplyFlags) run(a *app, action *dlqAction) error {
	if !f.All && len(f.Targets) == 0 && f.Execution == "" && !f.hasConditions() {
		return protocol.Errorf(protocol.CodeInvalidArgs, "no messages selected: specify EXECUTION/ROUTE, a named queue, a topic, message ids, a flag such as --cause, or --all")
	}
	if !f.hasConditions() && len(f.Targets) <= 1 && !f.DryRun && f.Limit == nil && f.Rate == nil && !f.Detach && action.maxFailedPercent == 0 {
		return action.runPlain(a, target{What: strings.Join(f.Targets, ""), All: f.All, Execution: f.Execution})
	}
	q, err := f.request(a)
	if err != nil {
		return err
	}
	q.MaxFailedPercent = action.maxFailedPercent
	if action.kind == wire.TaskDiscard {
		warnOfNeededSkip(a, q.Selector)
	}
	if action.confirm != nil && !f.DryRun {
		err := action.confirm.confirm(a, deletion{
			action: discardQuestion + " that match " + abbreviate(describeSelector(&q.Selector), 200),
			pin:    func() (int64, error) { return action.pin(a, &q) },
			count:  func(context.Context) (int64, error) { return action.count(a, q) },
			check:  func() error { _, err := action.count(a, q); return err },
		})
		if err != nil {
			return err
		}
	}
	t, err := action.start(a, q)
	switch {
	case err != nil:
		return err
	case f.DryRun:
		t.Snapshot = "" // no flag accepts it
		return a.show(t, func() {
			a.printf("would %s %s; nothing was changed", action.kind, deadLetterCount(t.Total))
			if t.Refused > 0 {
				a.hintf("the count excludes %s, which cannot be redriven", skippedCount(t.Refused))
			}
		})
	case f.Detach:
		return a.show(t, func() {
			a.printf("%s", t.ID)
			a.hintf("started a task to %s %s; follow it with %s", action.kind, deadLetterCount(t.Total), a.command("task show --follow "+t.ID))
		})
	default:
		return action.follow(a, &t)
	}
}

// request returns the request that the flags describe.
func (f *dlqApplyFlags) request(a *app) (q wire.TaskStartRequest, err error) {
	switch {
	case f.All && (len(f.Targets) > 0 || f.Execution != ""):
		return q, protocol.Errorf(protocol.CodeInvalidArgs, "--all cannot be combined with a queue, a message id or --execution")
	case f.Limit != nil && *f.Limit < 1:
		return q, protocol.Errorf(protocol.CodeInvalidArgs, "invalid --limit %d: must be at least 1; omit the flag for no limit", *f.Limit)
	}
	q = wire.TaskStartRequest{All: f.All && !f.hasConditions(), DryRun: f.DryRun, Actor: actorName()}
	if f.Limit != nil {
		q.Limit = *f.Limit
	}
	if q.Rate, err = taskRate(f.Rate); err != nil {
		return q, err
	}
	if err := task.CheckSettings(q.Limit, q.Rate, 0); err != nil {
		return q, err
	}
	q.Selector, err = f.resolve(a)
	return q, err
}

// runPlain applies the action to a whole queue, topic or execution, or to one message. It never pauses a task. It
// applies the action directly if there is no bulk work, or if the mesh cannot start a task.
func (action *dlqAction) runPlain(a *app, t target) error {
	of, err := t.resolve(a)
	if err == nil && action.kind == wire.TaskDiscard {
		for _, selector := range of.selectors() {
			warnOfNeededSkip(a, selector)
		}
	}
	tasks := make([]*wire.TaskStartRequest, 0, len(of.selectors())) // one for each source
	for _, selector := range of.selectors() {
		tasks = append(tasks, &wire.TaskStartRequest{All: of.All, Selector: selector, Actor: actorName()})
	}
	if err == nil && of.MessageID == "" && action.confirm != nil {
		pin := func() (int64, error) { return action.pin(a, tasks...) }
		err = action.confirm.confirm(a, of.deletion(a, discardQuestion, pin, of.counter(a, deadLetterKind)))
	}
	if err != nil {
		return suggestCauseFlag(err, t.What)
	}
	q := *tasks[0]
	if action.kind == wire.TaskRedrive {
		q.MaxFailedPercent = 100
	}
	if pinned := slices.DeleteFunc(tasks, func(q *wire.TaskStartRequest) bool { return q.Snapshot == "" }); len(pinned) > 0 {
		return action.runEach(a, pinned) // only a task keeps to the count that the user has confirmed
	}
	if of.MessageID != "" || len(of.Sources) > 1 || !action.suitsTask(a, q) {
		return of.apply(a, deadLetterKind, action.direct, action.past)
	}
	started, err := action.start(a, q)
	if protocol.CodeOf(err) == protocol.CodeLimitExceeded { // too many tasks are active
		return of.apply(a, deadLetterKind, action.direct, action.past)
	}
	if err != nil {
		return err
	}
	return action.follow(a, &started)
}

// runEach runs one task after the other.
func (action *dlqAction) runEach(a *app, tasks []*wire.TaskStartRequest) error {
	for _, q := range tasks {
		started, err := action.start(a, *q)
		if err == nil {
			err = action.follow(a, &started)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// suitsTask reports whether the mesh can run q as a task, and whether q matches any dead letters.
func (action *dlqAction) suitsTask(a *app, q wire.TaskStartRequest) bool {
	total, err := action.count(a, q)
	return err == nil && total > 0
}

// count returns the number of dead letters that q would affect.
func (action *dlqAction) count(a *app, q wire.TaskStartRequest) (int64, error) {
	q.DryRun = true
	t, err := action.start(a, q)
	return t.Total, err
}

// pin implements deletion.pin for one or more tasks. It gives a snapshot to each task that matches dead letters, and fails
// if there are none, because a count of 0 may mean that a broker is unavailable.
func (action *dlqAction) pin(a *app, tasks ...*wire.TaskStartRequest) (total int64, _ error) {
	snapshots := make([]string, len(tasks))
	for i, q := range tasks {
		dryRun := *q
		dryRun.DryRun = true
		t, err := action.start(a, dryRun)
		if err == nil && t.Total == 0 {
			continue
		}
		if err := pinTo(&snapshots[i], t.Snapshot, err); err != nil {
			return 0, err
		}
		total += t.Total
	}
	if total == 0 {
		return 0, errNoSnapshot
	}
	for i, q := range tasks {
		q.Snapshot = snapshots[i]
	}
	return total, nil
}

func (action *dlqAction) start(a *app, q wire.TaskStartRequest) (wire.Task, error) {
	return withAdmin(a, changeTimeout(len(q.Selector.MessageIDs) > 0), func(ctx context.Context, nc *nats.Conn) (wire.Task, error) {
		return admin.StartTask(ctx, nc, action.kind, q)
	})
}

// follow waits until t stops running and prints its result.
func (action *dlqAction) follow(a *app, t *wire.Task) error {
	if err := followTask(a, t); err != nil {
		return err
	}
	if t.State == wire.TaskCompleted && t.Done+t.Unconfirmed == 0 && t.Refused > 0 {
		return triage.ErrRedriveRefused
	}
	result := struct {
		wire.DLQOpReply

		Task *wire.Task `json:"task"`
	}{wire.DLQOpReply{Count: t.Done, Refused: t.Refused}, t}
	return cmp.Or(a.show(result, func() {
		printApplied(a, deadLetterKind, action.past, result.DLQOpReply)
		if t.Unconfirmed > 0 {
			a.hintf("and up to %v more, in batches that a crash or timeout interrupted", count(t.Unconfirmed))
		}
		if t.FailedAgain > 0 && t.State == wire.TaskCompleted {
			a.hintf("%v failed again while the task ran; see %s", count(t.FailedAgain), a.command("dlq causes --task "+t.ID))
		}
		if t.Total+t.Refused == 0 {
			a.hintf("no dead letters match %s; see %s", describeSelector(&t.Selector), a.command("dlq causes"))
		}
	}), checkCompleted(a, t))
}

// printApplied prints the number of messages that an operation has affected or refused.
func printApplied(a *app, kind messageKind, past string, reply wire.DLQOpReply) {
	a.printf("%s %s", past, kind.quantity(reply.Count))
	if reply.Refused > 0 {
		a.hintf("%s remained in the dead-letter queue, because of a skip or a unique key that a pending message holds", plural(reply.Refused, "dead letter", "dead letters"))
	}
}

func deadLetterCount(n int64) string { return plural(n, "dead letter", "dead letters") }
