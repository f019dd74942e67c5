package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// errDeadLetters makes execution wait exit with ExitDeadLetters.
var errDeadLetters = errors.New("the execution has dead letters")

type executionWaitCmd struct {
	Execution string        `arg:"" help:"Id of the execution (one run of a pipeline, with its own queues)."`
	MaxWait   time.Duration `help:"Maximum time to wait. Default: no limit." placeholder:"TIME"`
}

func (c *executionWaitCmd) Run(a *app) error {
	if err := scope.CheckExecution(c.Execution); err != nil {
		return err
	}
	conn, err := a.client()
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(a.ctx)) //nolint:errcheck // the client has published nothing
	ctx := a.ctx
	if c.MaxWait > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.MaxWait)
		defer cancel()
	}
	status, err := conn.WaitExecution(ctx, c.Execution)
	switch {
	case errors.Is(err, context.Canceled):
		return fmt.Errorf("stopped waiting before execution %s finished", c.Execution)
	case err != nil && status.Execution == "":
		return err
	case protocol.CodeOf(err) == protocol.CodeTimeout:
		err = protocol.Errorf(protocol.CodeTimeout, "%s\n  next: list its queues with %s", protocol.AsError(err).Message, a.command("queue ls --execution "+c.Execution))
	case err == nil && status.Dead > 0:
		err = fmt.Errorf("%w\n  next: list them with %s", errDeadLetters, a.command("dlq ls --execution "+c.Execution))
	}
	return cmp.Or(a.show(status, func() { printFinished(a, &status) }), err)
}

// printFinished prints the dead letters of a finished execution, and nothing for another one.
func printFinished(a *app, status *protocol.ExecutionStatus) {
	if !status.Finished {
		return
	}
	if status.Dead == 0 {
		a.printf("%s has finished without dead letters", status.Execution)
		return
	}
	a.printf("%s has finished with %s", status.Execution, plural(status.Dead, "dead letter", "dead letters"))
	g := newGrid("QUEUE", "DEAD")
	for _, r := range status.Routes {
		g.row(r.Route, r.Dead)
	}
	g.write(a.stdout)
}
