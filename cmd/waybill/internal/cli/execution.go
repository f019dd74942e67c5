package cli

import (
	"cmp"
	"context"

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
	Rerun  executionRerunCmd  `cmd:"" help:"Start a new pipeline run from the input of another."`
	Close  executionCloseCmd  `cmd:"" help:"End the input of a pipeline run, so that it can finish."`
	Cancel executionCancelCmd `cmd:"" help:"Stop a pipeline run and discard its messages."`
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
	State protocol.ExecutionState `help:"List only the executions in this state: open, closed, succeeded, failed or cancelled." placeholder:"STATE"`

	watchFlags
}

func (c *executionLsCmd) Run(a *app) error { return c.watchFlags.run(a, c.list) }

func (c *executionLsCmd) list(a *app) error {
	page, err := longRequest(a, admin.AllExecutions, wire.ExecutionsRequest{State: c.State})
	if err != nil {
		return err
	}
	all := page.Executions
	defer printMissing(a, page.Missing)
	empty := "no executions yet; create one with " + a.command("pub queue EXECUTION/ROUTE PAYLOAD")
	if len(page.Missing) > 0 {
		empty = "no executions on the shards that responded"
	} else if c.State != "" {
		empty = "no " + string(c.State) + " executions"
	}
	return a.show(all, func() {
		g := newGrid("EXECUTION", "STATE", "DONE", "READY", "IN FLIGHT", "DELAYED", "DEAD", "STARTED")
		for i := range all {
			e := &all[i]
			ready, delayed, dead := executionCounts(e, &e.ExecutionCounts)
			g.row(e.Execution, describeExecutionState(e), describeDone(&e.ExecutionCounts), ready, e.InFlight, delayed, dead, ago(e.StartedAt))
		}
		a.printGrid(g, empty)
		printPartialReasons(a, all, func(e *protocol.ExecutionStatus) string { return e.PartialReason })
	})
}

type executionCloseCmd struct {
	executionArg

	Then      string   `help:"Publish a completion message to this route of the execution when all other messages have succeeded. With --function, it names a job queue instead." placeholder:"ROUTE"`
	Function  string   `help:"Make the completion message a job for this function." placeholder:"FUNCTION"`
	Namespace string   `help:"Namespace of --function. Default: default." placeholder:"NAMESPACE"`
	Payload   string   `help:"Payload of the completion message, at most 32 KiB. For a job it must be JSON. Default: empty, or null for a job." placeholder:"PAYLOAD"`
	Header    []string `short:"H" sep:"none" help:"Add a header to the completion message. May be repeated." placeholder:"NAME=VALUE"`
	Always    bool     `help:"Also publish the completion message if the execution fails or, for a job, is cancelled."`
	Force     bool     `help:"If the execution has never had a message, start it without input. That excludes --function."`
}

func (c *executionCloseCmd) Run(a *app) error {
	q, err := c.request()
	if err != nil {
		return err
	}
	if err := c.checkKnown(a, c.Force); err != nil {
		return err
	}
	s, err := requestExecution(a, admin.CloseExecution, c.Execution, q)
	if c.Force && protocol.CodeOf(err) == protocol.CodeNotFound && c.Function == "" {
		s, err = c.startEmpty(a, q.Completion)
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

// startEmpty starts the execution without input. The completion message, if any, becomes its final stage.
func (c *executionCloseCmd) startEmpty(a *app, completion *clientwire.Completion) (protocol.ExecutionStatus, error) {
	var q clientwire.ExecutionStartRequest
	if completion != nil {
		q.Final = &protocol.StageMessage{Route: completion.Route, Data: completion.Data, Headers: completion.Headers}
	}
	return requestExecution(a, admin.StartExecution, c.Execution, q)
}

func (c *executionCloseCmd) request() (q clientwire.ExecutionCloseRequest, _ error) {
	headers, err := parseHeaders(c.Header)
	if err != nil {
		return q, err
	}
	if c.Then == "" {
		if c.Function+c.Namespace+c.Payload != "" || len(headers) > 0 || c.Always {
			err = protocol.Errorf(protocol.CodeInvalidArgs, "the completion message has no destination; the execution was not closed: add --then")
		}
		return q, err
	}
	q.Completion = &clientwire.Completion{Function: c.Function, Namespace: c.Namespace, Data: []byte(c.Payload), Headers: headers, Always: c.Always}
	if c.Function == "" {
		q.Completion.Route, err = scope.Route(c.Execution, c.Then)
		return q, err
	}
	q.Completion.Data = []byte(cmp.Or(c.Payload, "null"))
	q.Completion.Queue, err = parseNamedQueue(c.Then)
	return q, err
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
