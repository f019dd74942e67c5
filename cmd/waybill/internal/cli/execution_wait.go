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

// These errors make execution wait exit with ExitFailed and ExitCancelled.
var (
	errExecutionFailed    = errors.New("not all messages of the execution have succeeded")
	errExecutionCancelled = errors.New("the execution was cancelled")
)

type executionWaitCmd struct {
	executionArg

	MaxWait time.Duration `help:"Maximum time to wait. Default: no limit." placeholder:"TIME"`
}

func (c *executionWaitCmd) Run(a *app) error {
	if err := scope.CheckExecution(c.Execution); err != nil {
		return err
	}
	view := newLiveView(a)
	conn, err := view.app.client()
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
	stop := view.follow(ctx, conn.ExecutionStatus, c.Execution)
	status, err := conn.WaitExecution(ctx, c.Execution)
	stop()
	switch {
	case errors.Is(err, context.Canceled):
		return fmt.Errorf("stopped waiting before execution %s finished", c.Execution)
	case err != nil && status.Execution == "":
		return err
	case protocol.CodeOf(err) == protocol.CodeTimeout:
		err = protocol.Errorf(protocol.CodeTimeout, "%s\n  next: list its queues with %s", protocol.AsError(err).Message, a.command("queue ls --execution "+c.Execution))
	case err == nil:
		err = checkOutcome(a, &status)
	}
	return cmp.Or(a.show(status, func() { printFinished(a, &status) }), err)
}

// checkOutcome returns nil if a finished execution has succeeded, or would succeed if it were closed.
func checkOutcome(a *app, s *protocol.ExecutionStatus) error {
	switch {
	case s.State == protocol.ExecutionCancelled:
		return errExecutionCancelled
	case s.Dead > 0:
		return fmt.Errorf("%w\n  next: list its dead letters with %s", errExecutionFailed, a.command("dlq ls --execution "+s.Execution))
	case s.State == protocol.ExecutionFailed, s.Abandoned:
		return errExecutionFailed
	default:
		return nil
	}
}

// printFinished prints the outcome and the routes of a finished execution, and nothing for another one.
func printFinished(a *app, s *protocol.ExecutionStatus) {
	if s.Finished {
		a.printf("%s", describeExecution(s))
		writeRoutes(a.stdout, s)
	}
}
