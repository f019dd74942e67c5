package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/ops/blobref"
	"github.com/waybill-mq/waybill/internal/ops/runs"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// These errors make the commands that wait for an execution exit with ExitFailed and ExitCancelled.
var (
	errExecutionFailed    = errors.New("not all messages of the execution have succeeded")
	errExecutionCancelled = errors.New("the execution was cancelled")
)

type executionWaitCmd struct {
	executionArg
	waitFlags
}

func (c *executionWaitCmd) Run(a *app) error {
	status, err := c.await(a, c.Execution)
	if status.Execution == "" {
		return err
	}
	return cmp.Or(a.show(status, func() { printFinished(a, &status) }), err)
}

type executionResultCmd struct {
	executionArg
	waitFlags
}

func (c *executionResultCmd) Run(a *app) error { return c.printResult(a, c.Execution) }

// waitFlags are the flags of the commands that wait for an execution or a message.
type waitFlags struct {
	MaxWait time.Duration `help:"Maximum time to wait. Default: no limit." placeholder:"TIME"`
}

// withMaxWait returns a child of ctx that ends after --max-wait, if that flag is set.
func (f *waitFlags) withMaxWait(ctx context.Context) (context.Context, context.CancelFunc) {
	if f.MaxWait > 0 {
		return context.WithTimeout(ctx, f.MaxWait)
	}
	return context.WithCancel(ctx)
}

// printResult waits for an execution and writes only its result to stdout.
func (f *waitFlags) printResult(a *app, id string) error {
	s, err := f.await(a, id)
	switch {
	case s.Execution == "":
		return err
	case err != nil:
		return cmp.Or(a.show(s, func() {}), err)
	case !s.CanRerun && s.FinalRoute == "":
		return protocol.Errorf(protocol.CodeNotFound, "execution %s has no stored result: it has expired, or a publish created the execution and its close named no final stage; use `waybill execution start` with a sufficient --retention", id)
	}
	if s, err = requestExecution(a, admin.ExecutionStatus, id, clientwire.ExecutionStatusRequest{Result: true}); err != nil {
		return err
	}
	if s.Skipped > 0 {
		a.hintf("warning: the result lacks %s; see %s", skippedCount(s.Skipped), a.command("execution show "+id))
	}
	if blob, ok := blobref.Parse(s.Result); ok {
		a.hintf("the result is a reference to %s", describeBlob(blob))
	}
	return a.show(runs.ReportOf(&s, runs.Readable), func() {
		switch {
		case len(s.Result) == 0:
			a.hintf("%s has succeeded without a result", id)
		case isTerminal(a.stdout):
			a.printf("%s", strings.TrimSuffix(payloadText(s.Result), "\n"))
		default:
			_, _ = a.stdout.Write(s.Result)
		}
	})
}

func describeBlob(blob blobref.Reference) string {
	return fmt.Sprintf("the object %.64s (%s) in the application's blob store", blob.SHA256, byteSize(blob.Size))
}

// await waits until an execution has finished, and returns the error of checkOutcome. The status is empty if there is
// none to report.
func (f *waitFlags) await(a *app, id string) (none protocol.ExecutionStatus, _ error) {
	if err := scope.CheckExecution(id); err != nil {
		return none, err
	}
	view := newLiveView(a)
	conn, err := view.app.client()
	if err != nil {
		return none, err
	}
	defer conn.Close(context.WithoutCancel(a.ctx)) //nolint:errcheck // the client has published nothing
	ctx, cancel := f.withMaxWait(a.ctx)
	defer cancel()
	stop := view.follow(ctx, conn.ExecutionStatus, id)
	status, err := conn.WaitExecution(ctx, id)
	stop()
	switch {
	case errors.Is(err, context.Canceled):
		return none, fmt.Errorf("stopped waiting before execution %s finished", id)
	case err != nil && status.Execution == "":
		return none, err
	case protocol.CodeOf(err) == protocol.CodeTimeout:
		err = protocol.Errorf(protocol.CodeTimeout, "%s\n  next: list its queues with %s", protocol.AsError(err).Message, a.command("queue ls --execution "+id))
	case err == nil:
		err = checkOutcome(a, &status)
	}
	return status, err
}

// checkOutcome returns nil if a finished execution has succeeded, or would succeed if it were closed.
func checkOutcome(a *app, s *protocol.ExecutionStatus) error {
	var details string
	if s.Cause != "" {
		details = ": " + printable(s.Cause)
	}
	hasFailures := s.Failed > 0 || s.Dead > s.Skipped || s.Abandoned
	switch {
	case s.State == protocol.ExecutionCancelled:
		return fmt.Errorf("%w%s", errExecutionCancelled, details)
	case s.State == protocol.ExecutionSucceeded, s.State == protocol.ExecutionOpen && !hasFailures:
		return nil
	}
	if s.Dead > 0 {
		details += "\n  next: list its dead letters with " + a.command("dlq ls --execution "+s.Execution)
	}
	if len(s.Failures) > 0 && !s.Failures[0].Skipped && !s.Failures[0].Final && !hasExpired(s) {
		details += "\n  next: to continue without the failed items, run " + a.command("execution skip "+s.Execution+" --all")
	}
	return fmt.Errorf("%w%s", errExecutionFailed, details)
}

// printFinished prints the outcome and the routes of a finished execution, and nothing for another one.
func printFinished(a *app, s *protocol.ExecutionStatus) {
	if s.Finished {
		a.printf("%s", describeExecution(s))
		writeRoutes(a.stdout, s)
	}
}
