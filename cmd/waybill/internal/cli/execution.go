package cli

import (
	"context"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

type executionCmd struct {
	Ls     executionLsCmd     `cmd:"" help:"List executions (pipeline runs) with message counts."`
	Wait   executionWaitCmd   `cmd:"" help:"Wait until an execution (a pipeline run) has finished."`
	Close  executionCloseCmd  `cmd:"" help:"Refuse new messages for an execution (a pipeline run)."`
	Purge  executionPurgeCmd  `cmd:"" help:"Close a pipeline run's queues and discard their messages."`
	Reopen executionReopenCmd `cmd:"" help:"Accept messages for a closed pipeline run again."`
}

type executionLsCmd struct{ watchFlags }

func (c *executionLsCmd) Run(a *app) error { return c.watchFlags.run(a, c.list) }

func (c *executionLsCmd) list(a *app) error {
	page, err := withAdmin(a, requestTimeout, admin.AllExecutions)
	if err != nil {
		return err
	}
	all := page.Executions
	defer printMissing(a, page.Missing)
	empty := "no executions yet; create one with " + a.command("pub queue EXECUTION/ROUTE PAYLOAD")
	if len(page.Missing) > 0 {
		empty = "no executions on the shards that responded"
	}
	return a.show(all, func() {
		g := newGrid("EXECUTION", "STATE", "QUEUES", "READY", "IN FLIGHT", "DELAYED", "DEAD", "IN HANDOVER", "CONSUMERS")
		for _, e := range all {
			state := string(e.State)
			if e.State == wire.ExecutionDeleted {
				state += ", reusable " + until(e.Until)
			}
			ready, delayed, dead := counts(&wire.QueueInfo{Ready: e.Ready, Delayed: e.Delayed, Dead: e.Dead, PartialReason: e.PartialReason})
			g.row(e.Execution, state, e.Queues, ready, e.InFlight, delayed, dead, e.InHandover, e.Consumers)
		}
		a.printGrid(g, empty)
		printPartialReasons(a, all, func(e *admin.ExecutionInfo) string { return e.PartialReason })
	})
}

type executionCloseCmd struct {
	Execution string `arg:"" help:"Id of the execution (one run of a pipeline, with its own queues)."`
	Purge     bool   `help:"Also discard the messages that are already queued. By default they are still delivered."`

	confirmFlag
}

func (c *executionCloseCmd) Run(a *app) error {
	return closeExecution(a, c.Execution, c.Purge, c.confirmFlag)
}

type executionPurgeCmd struct {
	Execution string `arg:"" help:"Id of the execution (one run of a pipeline, with its own queues)."`

	confirmFlag
}

func (c *executionPurgeCmd) Run(a *app) error {
	return closeExecution(a, c.Execution, true, c.confirmFlag)
}

func closeExecution(a *app, id string, purge bool, confirmation confirmFlag) error {
	if err := scope.CheckExecution(id); err != nil {
		return err
	}
	known, lookupErr := request(a, admin.ExecutionExists, id)
	isUnknown := lookupErr == nil && !known
	var left func(context.Context) (int64, error)
	if purge {
		left = func(context.Context) (int64, error) { return countMessages(a, id) }
		action := "Close execution " + id + " and discard its messages"
		if isUnknown { // not an error: an execution can be closed before its first publish
			action = "Execution " + id + " is unknown. Close it anyway and discard any messages"
		}
		if err := confirmation.confirm(a, deletion{action: action, count: left}); err != nil {
			return err
		}
	}
	var closed wire.Execution
	err := a.withProgress("dropped", left, func() (err error) {
		closed, err = call(a, wire.OpExecutionClose, wire.ExecutionCloseRequest{Execution: id, Purge: purge})
		return err
	})
	if err != nil {
		return err
	}
	if isUnknown {
		a.hintf("unknown execution %q was closed in advance; if the id is misspelled, undo this with %s and list the executions with %s",
			id, a.command("execution reopen "+id), a.command("execution ls"))
	}
	return a.show(closed, func() {
		switch {
		case closed.State == wire.ExecutionDeleted:
			a.printf("%s is closed and has no messages left; the id can be reused %s", id, until(closed.Until))
		case closed.PartialReason != "":
			a.printf("%s no longer accepts messages; its remaining message count is %s: %s", id, unknown, printable(closed.PartialReason))
			if purge {
				a.hintf("the remaining messages will be discarded when the broker is available")
			}
		case purge:
			a.printf("%s is closed; %s left and will be discarded when in-flight work ends", id, plural(closed.Remaining, "message is", "messages are"))
		default:
			a.printf("%s no longer accepts messages; %s still stored", id, plural(closed.Remaining, "message is", "messages are"))
			a.hintf("list them: %s; discard them: %s", a.command("queue ls --execution "+id), a.command("execution purge "+id))
		}
	})
}

// countMessages returns the number of messages stored for an execution.
func countMessages(a *app, id string) (n int64, err error) {
	page, err := queues(a, id)
	for i := range page.Queues {
		q := &page.Queues[i]
		n += q.Ready + q.InFlight + q.Delayed + q.Dead + q.InHandover
	}
	return n, err
}

type executionReopenCmd struct {
	Execution string `arg:"" help:"Id of the execution (one run of a pipeline, with its own queues)."`
}

func (c *executionReopenCmd) Run(a *app) error {
	_, err := call(a, wire.OpExecutionReopen, wire.ExecutionReopenRequest{Execution: c.Execution})
	if protocol.CodeOf(err) == protocol.CodeNotFound {
		return protocol.Errorf(protocol.CodeNotFound, "execution %s is not closed, so it already accepts messages\n  next: list executions with %s", c.Execution, a.command("execution ls"))
	}
	if err != nil {
		return err
	}
	return a.show(protocol.Empty{}, func() { a.printf("%s accepts messages again", c.Execution) })
}
