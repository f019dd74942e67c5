package cli

import (
	"context"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

type executionSkipCmd struct {
	executionArg

	IDs []string `arg:"" optional:"" name:"message-id" help:"Failed items to skip, as execution show lists them. At most 1,000."`
	All bool     `help:"Skip every failed item except the final stage."`
	Yes bool     `short:"y" help:"Skip without asking for confirmation. The command asks only with --all, and if stdin is a terminal."`
}

func (c *executionSkipCmd) Run(a *app) error {
	if c.All == (len(c.IDs) > 0) {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid selection, and nothing was skipped: specify either message ids or --all")
	}
	failed := func(context.Context) (int64, error) {
		s, err := c.status(a)
		return s.Failed, err
	}
	q := clientwire.ExecutionSkipRequest{MessageIDs: c.IDs, All: c.All, Actor: actorName()}
	pin := func() (int64, error) {
		counted, err := requestExecution(a, admin.SkipItems, c.Execution, clientwire.ExecutionSkipRequest{All: true, DryRun: true})
		return counted.Skippable, pinTo(&q.Snapshot, counted.Snapshot, err)
	}
	question := confirmFlag{Yes: c.Yes || !c.All}
	if err := question.confirm(a, deletion{action: "Continue execution " + c.Execution + " without its failed items", pin: pin, count: failed}); err != nil {
		return err
	}
	s, err := requestExecution(a, admin.SkipItems, c.Execution, q)
	if err != nil {
		return err
	}
	if c.All && hasOnlyFinalFailure(&s) {
		return protocol.Errorf(protocol.CodeConflict, "the final stage of execution %s has failed, and cannot be skipped: %s", s.Execution, failureRemedy(&s))
	}
	return a.show(s, func() {
		a.printf("%s has %s and %s", s.Execution, skippedCount(s.Skipped), failedCount(s.Failed))
		a.hintf("wait for its outcome with %s", a.command("execution wait "+c.Execution))
	})
}

func hasOnlyFinalFailure(s *protocol.ExecutionStatus) bool {
	return s.Failed == 1 && slices.ContainsFunc(s.Failures, func(item protocol.FailedItem) bool { return item.Final })
}

// hasExpired reports whether an execution has failed, and neither a redrive nor a skip can resume it.
func hasExpired(s *protocol.ExecutionStatus) bool {
	return s.State == protocol.ExecutionFailed && s.ResumableUntil.IsZero()
}

// failureRemedy returns the actions that are possible for the failed items of an execution.
func failureRemedy(s *protocol.ExecutionStatus) string {
	switch {
	case hasExpired(s):
		return "rerun in a new execution"
	case !hasOnlyFinalFailure(s) && s.Failed > 0 && s.Dead == 0:
		return "skip"
	case !hasOnlyFinalFailure(s):
		return "redrive or skip"
	case s.Abandoned: // the item has no dead letter
		return "rerun in a new execution"
	default:
		return "redrive"
	}
}

func skippedCount(n int64) string { return plural(n, "skipped item", "skipped items") }

func failedCount(n int64) string { return plural(n, "failed item", "failed items") }

// warnOfNeededSkip prints a warning if an execution may wait for one of the dead letters that are about to be discarded.
// It examines one page, so that it does not delay a large discard.
func warnOfNeededSkip(a *app, selector wire.DLQSelector) {
	if selector.Topic != "" || selector.Queue != "" && scope.ExecutionOf(selector.Queue) == "" {
		return
	}
	warn := func(subject, id string) {
		a.hintf("warning: discarding a dead letter does not skip it; %s then cannot succeed until you run %s "+
			"(a skip is refused for a final stage)",
			subject, a.command("execution skip "+id+" --all"))
	}
	page, err := requestWithin(a, 3*time.Second, admin.SearchDeadLetters, wire.DLQSearchRequest{Selector: selector, Limit: 100})
	for _, l := range page.DeadLetters {
		if id := scope.ExecutionOf(l.Queue); id != "" && !l.Skipped {
			warn("execution "+id, id)
			return
		}
	}
	if page.Next != "" || protocol.CodeOf(err) == protocol.CodeTimeout { // the discard reports other errors
		warn("its execution, if it has one,", "EXECUTION")
	}
}
