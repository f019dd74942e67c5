package cli

import (
	"cmp"
	"context"
	"encoding/json"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

type executionCmd struct {
	Start  executionStartCmd  `cmd:"" help:"Start a pipeline run with its input and final stage."`
	Ls     executionLsCmd     `cmd:"" help:"List executions (pipeline runs) with message counts."`
	Show   executionShowCmd   `cmd:"" help:"Show the state of a pipeline run and its counts by route."`
	Wait   executionWaitCmd   `cmd:"" help:"Wait until an execution (a pipeline run) has finished."`
	Result executionResultCmd `cmd:"" help:"Wait for a pipeline run and print its result."`
	Input  executionInputCmd  `cmd:"" help:"Print the input with which a pipeline run was started."`
	Skip   executionSkipCmd   `cmd:"" help:"Let a pipeline run continue without failed items."`
	Signal executionSignalCmd `cmd:"" help:"Send a signal, such as an approval, to a pipeline run."`
	Rerun  executionRerunCmd  `cmd:"" help:"Start a new pipeline run from the input of another."`
	Close  executionCloseCmd  `cmd:"" help:"End the input of a pipeline run, so that it can finish."`
	Cancel executionCancelCmd `cmd:"" help:"Stop a pipeline run and discard its messages."`
	Prune  executionPruneCmd  `cmd:"" help:"Delete finished pipeline runs and kept results early."`
}

// executionArg is the argument of the commands for one execution.
type executionArg struct {
	Execution string `arg:"" help:"Id of the execution (one run of a pipeline, with its own queues)."`
}

func (e *executionArg) status(a *app) (protocol.ExecutionStatus, error) {
	return requestExecution(a, admin.ExecutionStatus, e.Execution, clientwire.ExecutionStatusRequest{})
}

// checkKnown returns NOT_FOUND for an unknown id, which is more likely a typing error than an empty execution.
func (e *executionArg) checkKnown(a *app, force bool) error {
	if err := scope.CheckExecution(e.Execution); err != nil || force {
		return err
	}
	if known, err := request(a, admin.ExecutionExists, e.Execution); err != nil || known {
		return err
	}
	return protocol.Errorf(protocol.CodeNotFound, "unknown execution %q; nothing was changed: check the id with %s, or add --force if it has no messages",
		e.Execution, a.command("execution ls"))
}

// requestExecution is like request, for the functions that take an execution id.
func requestExecution[Q, R any](a *app, send func(context.Context, *nats.Conn, string, Q) (R, error), id string, q Q) (R, error) {
	return withAdmin(a, requestTimeout, func(ctx context.Context, nc *nats.Conn) (R, error) { return send(ctx, nc, id, q) })
}

type executionLsCmd struct {
	State       protocol.ExecutionState `help:"List only the executions in this state: open, running, succeeded, failed or cancelled." placeholder:"STATE"`
	Application []string                `help:"List only the executions of this application. Repeatable. Default: all that the user may see." placeholder:"NAME"`
	Prefix      string                  `help:"List only the executions whose ids start with this text." placeholder:"TEXT"`
	Label       []string                `sep:"none" help:"List only the executions that have this label. Repeat it to require several." placeholder:"NAME=VALUE"`
	Limit       *int                    `help:"List only this many executions, newest first; at most 1000. Default 50 on a terminal without --json, and otherwise all, by id." placeholder:"N" xor:"extent"`
	All         bool                    `help:"List all executions by id, even on a terminal." xor:"extent"`

	watchFlags

	isOnTerminal bool
}

func (c *executionLsCmd) Run(a *app) error {
	c.isOnTerminal = isTerminal(a.stdout) // --watch replaces stdout with a buffer
	return c.watchFlags.run(a, c.list)
}

// fetch returns the newest page or all executions.
func (c *executionLsCmd) fetch(a *app) (admin.ExecutionPage, error) {
	const terminalPage = 50
	labels, err := protocol.LabelsOf(c.Label)
	q := wire.ExecutionsRequest{State: c.State, Applications: c.Application, Prefix: c.Prefix, Labels: labels}
	switch {
	case err != nil:
		return admin.ExecutionPage{}, err
	case c.Limit != nil && (*c.Limit < 1 || *c.Limit > admin.MaxPage):
		return admin.ExecutionPage{}, protocol.Errorf(protocol.CodeInvalidArgs, "invalid --limit %d: must be between 1 and %d, or use --all", *c.Limit, admin.MaxPage)
	case c.Limit != nil:
		q.Limit = *c.Limit
	case c.All || a.flags.JSON || !c.isOnTerminal:
		return longRequest(a, admin.AllExecutions, q)
	}
	q.Newest, q.Limit = true, cmp.Or(q.Limit, terminalPage)
	return request(a, admin.Executions, q)
}

func (c *executionLsCmd) list(a *app) error {
	page, err := c.fetch(a)
	if err != nil {
		return err
	}
	all := page.Executions
	empty := "no executions yet; start one with " + a.command("execution start ROUTE PAYLOAD")
	switch {
	case len(page.Missing) > 0:
		empty = "no executions on the shards that responded"
	case c.Prefix != "" || len(c.Application)+len(c.Label) > 0:
		empty = "no matching executions"
	case c.State != "":
		empty = "no " + string(c.State) + " executions"
	}
	return a.showPartial(all, page.Missing, func() {
		g := newGrid("EXECUTION", "STATE", "DONE", "READY", "IN FLIGHT", "DELAYED", "DEAD", "STARTED", "MEMORY", "STORAGE", "USER")
		for i := range all {
			e := &all[i]
			ready, delayed, dead := executionCounts(e, &e.ExecutionCounts)
			g.row(e.Execution, describeListedState(e), describeDone(&e.ExecutionCounts), ready, e.InFlight, delayed, dead, ago(e.StartedAt),
				byteSize(e.MemoryBytes), byteSize(e.StorageBytes), cmp.Or(e.User, "-"))
		}
		a.printGrid(g, empty)
		if page.More {
			a.hintf("showing the newest %d; add --limit N or --all for more", len(all))
		}
		printPartialReasons(a, all, func(e *protocol.ExecutionStatus) string { return e.PartialReason })
	})
}

type executionCloseCmd struct {
	executionArg
	endingFlags

	Force bool `help:"If the execution has never had a message, start it without input."`
}

func (c *executionCloseCmd) Run(a *app) error {
	ending, err := c.ending(a.ctx)
	if err != nil {
		return err
	}
	if err := c.checkKnown(a, c.Force); err != nil {
		return err
	}
	s, err := requestExecution(a, admin.CloseExecution, c.Execution, clientwire.ExecutionCloseRequest{Ending: ending})
	if c.Force && protocol.CodeOf(err) == protocol.CodeNotFound {
		s, err = requestExecution(a, admin.StartExecution, c.Execution, clientwire.ExecutionStartRequest{Ending: ending})
	}
	if err != nil {
		return err
	}
	return a.show(s, func() {
		a.printf("%s", describeExecution(&s))
		if !s.State.HasEnded() {
			a.hintf("wait for its outcome with %s", a.command("execution wait "+c.Execution))
		}
	})
}

type executionSignalCmd struct {
	executionArg

	Name  string `arg:"" help:"Name of the signal, as execution show lists it."`
	Value string `arg:"" optional:"" name:"json" default:"true" help:"Value of the signal as JSON, except null, at most 16 KiB; - reads it from stdin. Default true."`

	ID      string `name:"id" help:"Distinguish this signal from others of its name. Repeating a name and id changes nothing."`
	Replace bool   `help:"Correct the value of the signal with this name and id, whose message is a dead letter or was handed back, and run that message again."`
}

func (c *executionSignalCmd) Run(a *app) error {
	value, err := payload(a, c.Value)
	if err != nil {
		return err
	}
	if !json.Valid(value) {
		return protocol.Errorf(protocol.CodeInvalidArgs, `the value %.64q is not valid JSON, and no signal was sent: quote a string, as in '"yes"'`, value)
	}
	q := clientwire.ExecutionSignalRequest{Name: c.Name, Value: value, ID: c.ID, Replace: c.Replace, Actor: actorName()}
	s, err := requestExecution(a, admin.SendSignal, c.Execution, q)
	if err != nil {
		return err
	}
	return a.show(s, func() {
		switch {
		case s.IsDuplicate:
			a.printf("%s already had the signal %s, so nothing changed; send a further one with a new --id", s.Execution, c.Name)
		case c.Replace:
			a.printf("%s has a new value for the signal %s, and runs its message again", s.Execution, c.Name)
		default:
			a.printf("%s has received the signal %s", s.Execution, c.Name)
		}
	})
}

type executionCancelCmd struct {
	executionArg
	confirmFlag

	Force bool `help:"Cancel the execution even if it has never had a message."`
}

func (c *executionCancelCmd) Run(a *app) error {
	if err := c.checkKnown(a, c.Force); err != nil {
		return err
	}
	stored := func(context.Context) (int64, error) {
		s, err := c.status(a)
		return s.Pending() + s.Dead, err
	}
	if err := c.confirm(a, deletion{action: "Cancel execution " + c.Execution + " and discard its messages", count: stored}); err != nil {
		return err
	}
	s, err := requestExecution(a, admin.CancelExecution, c.Execution, clientwire.ExecutionCancelRequest{Actor: actorName()})
	if err != nil {
		return err
	}
	return a.show(s, func() {
		a.printf("%s", describeExecution(&s))
		if s.DeletionPending {
			a.hintf("the deletion continues in the background; check it with %s", a.command("execution show "+c.Execution))
		}
	})
}
