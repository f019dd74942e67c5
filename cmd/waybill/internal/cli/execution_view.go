package cli

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"

	"golang.org/x/term"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const abandonedReason = "a dead letter was discarded or has expired, or a message was purged or lost"

// cannotSucceed reports whether an execution has lost work that a skip cannot make up for.
func cannotSucceed(s *protocol.ExecutionStatus) bool { return s.Abandoned && s.Failed == 0 }

// describeExecution returns a sentence about the state of an execution.
func describeExecution(s *protocol.ExecutionStatus) string {
	switch {
	case s.DeletionPending:
		return s.Execution + " is cancelled; deletion pending: " + cmp.Or(s.PartialReason, "some messages may still be stored")
	case s.State == protocol.ExecutionCancelled:
		return s.Execution + " is cancelled and has no messages left"
	case s.State == protocol.ExecutionSucceeded && s.Skipped > 0:
		return s.Execution + " has succeeded with " + skippedCount(s.Skipped)
	case s.State == protocol.ExecutionSucceeded:
		return s.Execution + " has succeeded"
	case s.State == protocol.ExecutionFailed && cannotSucceed(s):
		return s.Execution + " has failed: " + abandonedReason
	case s.PartialReason != "":
		return s.Execution + " is " + describeExecutionState(s) + "; its counts are unknown: " + s.PartialReason
	case s.Reason == protocol.EndQuota:
		return s.Execution + " has failed at its quota"
	case s.State == protocol.ExecutionFailed:
		return s.Execution + " has failed with " + describeFailures(s)
	case s.Finished && cannotSucceed(s):
		return s.Execution + " is open and idle, and cannot succeed: " + abandonedReason
	case s.Finished:
		return s.Execution + " is open and idle with " + describeFailures(s)
	case len(s.Signals) > 0:
		return s.Execution + " is " + describeExecutionState(s) + " and waits for the signal " + s.Signals[0].Name
	default:
		return s.Execution + " is " + describeExecutionState(s) + " with " + plural(s.Pending(), "pending message", "pending messages")
	}
}

// describeFailures counts the messages that keep an execution from succeeding.
func describeFailures(s *protocol.ExecutionStatus) string {
	switch {
	case s.Skipped > 0:
		return failedCount(s.Failed) + " and " + skippedCount(s.Skipped)
	case s.Failed > s.Dead:
		return failedCount(s.Failed)
	default:
		return deadLetterCount(s.Dead)
	}
}

func describeExecutionState(s *protocol.ExecutionStatus) string {
	var notes []string
	if s.Reason == protocol.EndDeadline || s.Reason == protocol.EndQuota {
		notes = append(notes, string(s.Reason))
	}
	if s.DeletionPending {
		notes = append(notes, "deletion pending")
	} else if s.Paused {
		notes = append(notes, "paused")
	}
	if s.Skipped > 0 {
		notes = append(notes, count(s.Skipped).String()+" skipped")
	}
	if len(notes) == 0 {
		return string(s.State)
	}
	return string(s.State) + " (" + strings.Join(notes, ", ") + ")"
}

// describeListedState is like describeExecutionState, and also names an awaited signal.
func describeListedState(s *protocol.ExecutionStatus) string {
	if len(s.Signals) == 0 {
		return describeExecutionState(s)
	}
	return describeExecutionState(s) + ", awaits " + abbreviate(s.Signals[0].Name, 40)
}

// progressGrid lists the progress of the running handlers.
func progressGrid(all []protocol.StageProgress) *grid {
	g := newGrid("RUNNING", "MESSAGE", "PROGRESS")
	for _, p := range all {
		g.row(p.Route, p.MessageID, abbreviate(string(p.Value), 200))
	}
	return g
}

// describeWaits returns a list such as "worker, signal".
func describeWaits(reasons []protocol.WaitReason) string {
	names := make([]string, len(reasons))
	for i, reason := range reasons {
		names[i] = string(reason)
	}
	return strings.Join(names, ", ")
}

// describeDone returns the acknowledged and the published messages as a fraction.
func describeDone(n *protocol.ExecutionCounts) string {
	return fmt.Sprintf("%v/%v", count(n.Acknowledged), count(n.Published))
}

// executionCounts is like counts, for s or one of its routes.
func executionCounts(s *protocol.ExecutionStatus, n *protocol.ExecutionCounts) (ready, delayed, dead any) {
	cells := counts(&wire.QueueInfo{Ready: n.Ready, Delayed: n.Delayed, Dead: n.Dead, PartialReason: s.PartialReason})
	return cells.ready, cells.delayed, cells.dead
}

// writeRoutes writes a table of the routes of s, if it has any.
func writeRoutes(w io.Writer, s *protocol.ExecutionStatus) {
	if len(s.Routes) == 0 {
		return
	}
	g := newGrid("ROUTE", "DONE", "READY", "IN FLIGHT", "DELAYED", "DEAD", "FAILURES", "NEXT")
	for i := range s.Routes {
		r := &s.Routes[i]
		ready, delayed, dead := executionCounts(s, &r.ExecutionCounts)
		g.row(r.Route, describeDone(&r.ExecutionCounts), ready, r.InFlight, delayed, dead, r.FailedAttempts, describeNext(r))
	}
	g.write(w)
}

// describeNext returns the routes that r feeds, and those whose backlog pauses it.
func describeNext(r *protocol.RouteStatus) string {
	if len(r.WaitsFor) == 0 {
		return abbreviateList(r.Next)
	}
	return abbreviateList(r.Next) + " (waits for " + abbreviateList(r.WaitsFor) + ")"
}

// liveView redraws the progress of executions on stderr. It draws nothing with --json or without a terminal.
type liveView struct {
	tty    *os.File  // nil if the view is disabled
	stderr io.Writer // tty with its filter
	app    app       // its stderr prints above the view

	mu    sync.Mutex
	lines int // on the screen
}

func newLiveView(a *app) *liveView {
	v := &liveView{app: *a}
	if tty, ok := unfiltered(a.stderr).(*os.File); ok && isTerminal(tty) && !a.flags.JSON {
		v.tty, v.stderr, v.app.stderr = tty, a.stderr, v
	}
	return v
}

// follow shows the executions until stop is called, which erases the view.
func (v *liveView) follow(ctx context.Context, status func(context.Context, string) (protocol.ExecutionStatus, error), ids ...string) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var drawing sync.WaitGroup
	drawing.Go(func() {
		for v.tty != nil && mesh.Sleep(ctx, progressEvery) {
			var text strings.Builder
			for _, id := range ids {
				if s, err := status(ctx, id); err == nil { // the caller's wait reports errors
					text.WriteString(describeExecution(&s) + "\n")
					writeRoutes(&text, &s)
				}
			}
			v.draw(text.String())
		}
	})
	return func() {
		cancel()
		drawing.Wait()
		v.suspend(func() {})
	}
}

// draw replaces the view with text. It cuts text to the terminal's size, because lines that wrap or scroll
// cannot be erased.
func (v *liveView) draw(text string) {
	width, height, err := term.GetSize(int(v.tty.Fd()))
	if err != nil || min(width, height) < 2 {
		width, height = 80, 24
	}
	v.suspend(func() {
		for line := range strings.Lines(text) {
			if v.lines < height-1 {
				_, _ = fmt.Fprintln(v.tty, abbreviate(strings.TrimSuffix(line, "\n"), width-1))
				v.lines++
			}
		}
	})
}

// suspend erases the view and calls f, which may write to the terminal.
func (v *liveView) suspend(f func()) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.lines > 0 {
		_, _ = fmt.Fprintf(v.tty, "\r\x1b[%dA\x1b[J", v.lines)
	}
	v.lines = 0
	f()
}

// Write prints p in place of the view, which the next refresh draws below it.
func (v *liveView) Write(p []byte) (n int, err error) {
	v.suspend(func() { n, err = v.stderr.Write(p) })
	return n, err
}
