package cli

import (
	"context"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

type executionCmd struct {
	Ls    executionLsCmd    `cmd:"" help:"List executions (pipeline runs) with message counts."`
	Wait  executionWaitCmd  `cmd:"" help:"Wait until an execution (a pipeline run) has finished."`
	Close executionCloseCmd `cmd:"" help:"Refuse new messages for an execution (a pipeline run)."`
	Purge executionPurgeCmd `cmd:"" help:"Close a pipeline run's queues and discard their messages."`
}

type executionLsCmd struct{ watchFlags }

func (c *executionLsCmd) Run(a *app) error { return c.watchFlags.run(a, c.list) }

func (c *executionLsCmd) list(a *app) error {
	page, err := request(a, admin.AllExecutions, wire.ExecutionsRequest{})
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
		g := newGrid("EXECUTION", "STATE", "READY", "IN FLIGHT", "DELAYED", "DEAD", "IN HANDOVER", "CONSUMERS")
		for _, e := range all {
			state := string(e.State)
			ready, delayed, dead := counts(&wire.QueueInfo{Ready: e.Ready, Delayed: e.Delayed, Dead: e.Dead, PartialReason: e.PartialReason})
			g.row(e.Execution, state, ready, e.InFlight, delayed, dead, e.InHandover, e.Consumers)
		}
		a.printGrid(g, empty)
		printPartialReasons(a, all, func(e *protocol.ExecutionStatus) string { return e.PartialReason })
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
	closed, err := withAdmin(a, requestTimeout, func(ctx context.Context, nc *nats.Conn) (protocol.ExecutionStatus, error) {
		if purge {
			return admin.CancelExecution(ctx, nc, id, clientwire.ExecutionCancelRequest{})
		}
		return admin.CloseExecution(ctx, nc, id, clientwire.ExecutionCloseRequest{})
	})
	if err != nil {
		return err
	}
	return a.show(closed, func() { a.printf("%s: %s", id, closed.State) })
}

func countMessages(a *app, id string) (n int64, err error) {
	page, err := queues(a, id)
	for i := range page.Queues {
		q := &page.Queues[i]
		n += q.Ready + q.InFlight + q.Delayed + q.Dead + q.InHandover
	}
	return n, err
}
