package model

import (
	"fmt"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// The rules for a Pipeline, in addition to those for single messages.
const (
	EarlyJoin       Rule = "a join or pipeline did not wait for an item"
	WrongResults    Rule = "a join or pipeline has other results than its items returned"
	WrongSkipCount  Rule = "a count of skipped items is wrong"
	ForbiddenSkip   Rule = "an item was skipped without a budget or an operator"
	RevertedSkip    Rule = "a skipped item was not a failed item, or was redriven"
	RepeatedOnceKey Rule = "two messages with one once key were stored"
	WrongDeadLetter Rule = "a dead letter is missing, or has the wrong parent or skip mark"
	MissedDeadline  Rule = "a pipeline kept running after its deadline"
)

// pipelineCheck collects the violations of one pipeline.
type pipelineCheck struct {
	pipelineHistory

	violations []Violation
}

func (h *History) checkPipelines() (all []Violation) {
	for _, p := range h.Pipelines {
		c := pipelineCheck{pipelineHistory: pipelineHistory{h, p}}
		for _, m := range p.Items {
			c.checkItem(m)
			for _, r := range m.Reads {
				c.checkRead(m, r)
			}
		}
		for _, r := range p.Reports {
			c.checkReport(r)
		}
		c.checkSignalValues()
		c.checkPipelineEndJobs()
		all = append(all, c.violations...)
	}
	return all
}

func (c *pipelineCheck) reportf(rule Rule, format string, args ...any) {
	detail := fmt.Sprintf("%s (budgets %v): %s", c.Execution, c.Budgets, fmt.Sprintf(format, args...))
	c.violations = append(c.violations, Violation{Rule: rule, Detail: detail})
}

func (c *pipelineCheck) checkItem(m *Item) {
	for rule, isViolated := range map[Rule]bool{
		StoredTwice:     c.isStoredTwice(&m.Message),
		Duplicate:       c.hasDuplicateRun(&m.Message),
		WrongAttempt:    c.hasWrongAttempt(&m.Message),
		Early:           c.hasEarlyRun(&m.Message),
		RepeatedOnceKey: m.wasDelivered() && slices.ContainsFunc(c.rivals(m), (*Item).wasDelivered),
		Reordered:       c.ignoresBlock(m),
	} {
		if isViolated {
			c.reportf(rule, "%v", m)
		}
	}
	for _, d := range m.DeadLetters {
		if !c.diedBy(m, int(d.Generation), endOfTime) && !c.mayHaveLostRace(m, d) {
			c.reportf(HealthyDeadLetter, "got generation %d of %v", d.Generation, m)
		}
		if m.Sender != nil && d.ParentID != m.Sender.ID {
			c.reportf(WrongDeadLetter, "got the parent %q, want %s for %v", d.ParentID, m.Sender.ID, m)
		}
	}
}

// mayHaveLostRace reports whether d can result from a redrive that reached the router after a skip. Such a message is
// dead-lettered again without a delivery.
func (c *pipelineCheck) mayHaveLostRace(m *Item, d protocol.DeadLetter) bool {
	fatal := c.fatalRun(&m.Message, 0)
	return d.Skipped && fatal != nil && c.Occurred(Redrive, Since(fatal.End), c.Execution)
}

// ignoresBlock reports whether m ran before a predecessor in its FIFO group was acknowledged, removed or skipped.
func (c *pipelineCheck) ignoresBlock(m *Item) bool {
	return len(m.Runs) > 0 && slices.ContainsFunc(c.predecessors(m), func(earlier *Item) bool {
		t := m.Runs[0].Start
		if earlier.isAcknowledgedBy(t) || c.mayBeDropped(earlier, t) {
			return false
		}
		mayUnblock := c.Budgets[m.Queue] > 0 || c.mayBeSkippedByOperator(earlier, t) || c.Occurred(Discard, until(t), c.Execution)
		return !mayUnblock || !c.mayRemainFailed(earlier, t)
	})
}

func (c *pipelineCheck) checkRead(join *Item, r Read) {
	if r.Err != nil {
		mayBeDeleted := join.isAcknowledgedBy(r.End) || c.mayRemainFailed(join, r.End) || c.mayBeCancelled(r.End)
		if protocol.CodeOf(r.Err) != protocol.CodeNotFound || !mayBeDeleted {
			c.reportf(WrongResults, "got %v at %v for %v", r.Err, r.Interval, join)
		}
		return
	}
	if join.Wait != nil {
		c.checkWait(join, r)
		return
	}
	c.checkMembers(join, r.Start, r.Skipped)
	var want []string
	for _, m := range c.Items {
		if m.Join == join && m.Result != "" && c.wasAccepted(m) == yes {
			want = append(want, m.Result)
		}
	}
	slices.Sort(want)
	if got := slices.Sorted(slices.Values(r.Results)); !slices.Equal(got, want) {
		c.reportf(WrongResults, "got %q, want %q for %v", got, want, join)
	}
}

// checkMembers checks the claim that by the time t, the given number of the items within a join were skipped, and all
// others were acknowledged. A nil join stands for the whole pipeline.
func (c *pipelineCheck) checkMembers(join *Item, t time.Time, skipped int) {
	c.checkFinished(join, t)
	var certain, possible, budgeted []*Item
	for _, m := range c.filter(func(m *Item) bool { return m.isWithin(join) }) {
		wasSkipped := min(c.wasStored(m), yes-c.wasAccepted(m))
		if wasSkipped != no {
			possible = append(possible, m)
		}
		if wasSkipped == yes {
			certain = append(certain, m)
		}
		if wasSkipped == yes && (m.IsFinal || !c.mayBeSkippedByOperator(m, t)) {
			budgeted = append(budgeted, m)
		}
	}
	if skipped < len(certain) || skipped > len(possible) {
		c.reportf(WrongSkipCount, "got %d, want %d to %d for %v\nof %v", skipped, len(certain), len(possible), join, possible)
	}
	if !c.maySkip(budgeted, t) {
		c.reportf(ForbiddenSkip, "%v", budgeted)
	}
}

// checkFinished checks the claim that no item within a join was pending at the time t.
func (c *pipelineCheck) checkFinished(join *Item, t time.Time) {
	for _, m := range c.Items {
		if m.isWithin(join) && c.wasStored(m) == yes && !m.isAcknowledgedBy(t) && !c.mayRemainFailed(m, t) {
			c.reportf(EarlyJoin, "%v\nwas pending at %v for %v", m, Interval{t, t}, join)
		}
	}
}

func (c *pipelineCheck) checkReport(r Report) {
	for _, earlier := range c.Reports {
		was := earlier.Status
		isFinal := was.State == protocol.ExecutionSucceeded || was.State == protocol.ExecutionCancelled
		if earlier.End.Before(r.Start) && (isFinal && was.State != r.Status.State || was.Skipped > r.Status.Skipped) {
			c.reportf(RevertedState, "got %+v at %v after %+v", r.Status, r.Interval, was)
		}
	}
	for _, f := range r.Status.Failures {
		c.checkFailedItem(f, r.Interval)
	}
	switch r.Status.State {
	case protocol.ExecutionRunning:
		c.checkDeadline(r.Start)
		c.checkStillRunning(r)
	case protocol.ExecutionSucceeded:
		c.checkSuccess(r)
	case protocol.ExecutionFailed:
		c.checkFailure(r)
	case protocol.ExecutionCancelled:
		c.checkCancellation(r)
	default:
		c.reportf(FalseOutcome, "got the state %q at %v", r.Status.State, r.Interval)
	}
}

func (c *pipelineCheck) checkFailedItem(f protocol.FailedItem, i Interval) {
	if f.Kind == protocol.FailureLost {
		c.reportf(Lost, "got %+v at %v", f, i)
	}
	for _, m := range c.filter(func(m *Item) bool { return m.ID != "" && m.ID == f.MessageID }) {
		if f.Skipped && !c.mayRemainFailed(m, i.End) {
			c.reportf(RevertedSkip, "got %+v at %v for %v", f, i, m)
		}
	}
}

// checkDeadline checks that the pipeline was allowed to run at the time t. One that had failed at its deadline has none.
func (c *pipelineCheck) checkDeadline(t time.Time) {
	overdue := Interval{c.Start.End.Add(c.Deadline + commitTime), t}
	if c.Deadline > 0 && overdue.Start.Before(t) && !c.Occurred(MeshFault, Interval{t, t}) && !c.mayFail(t) {
		c.reportf(MissedDeadline, "it ran during %v", overdue)
	}
}

func (c *pipelineCheck) checkSuccess(r Report) {
	c.checkMembers(nil, r.End, int(r.Status.Skipped))
	c.checkDeadline(r.Status.EndedAt)
	c.checkAcknowledged(int(r.Status.Acknowledged))
	want, accepted := "", no
	if c.Output != nil {
		want, accepted = c.Output.Result, c.wasAccepted(c.Output)
	}
	if got := string(r.Status.Result); (got != want || accepted == no) && (got != "" || accepted == yes) {
		c.reportf(WrongResults, "got the result %q from %v", got, c.Output)
	}
	mayHoldKey := func(m *Item) bool { return m.wasDelivered() || c.mayBeDropped(m, r.End) }
	for _, m := range c.Items {
		if m.OnceKey != "" && c.wasSent(m) == yes && !slices.ContainsFunc(append(c.rivals(m), m), mayHoldKey) {
			c.reportf(Lost, "no message had the once key of %v", m)
		}
		isDead := c.mayRemainFailed(m, r.End) && !c.mayBeDropped(m, r.End) && !c.Occurred(Discard, until(endOfTime), c.Execution)
		if isDead && (len(m.DeadLetters) == 0 || slices.ContainsFunc(m.DeadLetters, func(d protocol.DeadLetter) bool { return !d.Skipped })) {
			c.reportf(WrongDeadLetter, "got %+v, want a skipped one for %v", m.DeadLetters, m)
		}
	}
}

// checkAcknowledged checks that the total of a successful pipeline counts each accepted acknowledgment once.
func (c *pipelineCheck) checkAcknowledged(got int) {
	items := map[certainty]int{}
	for _, m := range c.Items {
		items[c.wasAccepted(m)]++
	}
	if got < items[yes] || got > items[yes]+items[maybe] {
		c.reportf(WrongTotals, "got %d acknowledged, want %d to %d", got, items[yes], items[yes]+items[maybe])
	}
}

// checkFailure checks that the budgets did not apply, and that only failed items, waits for signals and the
// items that wait for them remained.
func (c *pipelineCheck) checkFailure(r Report) {
	failed := c.possibleFailures(r.End)
	if !c.mayFail(r.End) || r.Status.Reason != protocol.EndFailedItems {
		c.reportf(FalseOutcome, "got %+v at %v, with the failed items %v", r.Status, r.Interval, failed)
	}
	for _, m := range c.Items {
		isPending := c.wasStored(m) == yes && m.Publish.Start.Before(r.Start) && !m.isAcknowledgedBy(r.End)
		holdsBack := func(f *Item) bool { return f == m || f.isWithin(m) || slices.Contains(c.predecessors(m), f) }
		if isPending && !slices.ContainsFunc(slices.Concat(failed, c.possibleWaits(r.Start)), holdsBack) {
			c.reportf(FalseOutcome, "it was failed at %v, but had not finished %v", r.Interval, m)
		}
	}
}

func (c *pipelineCheck) checkCancellation(r Report) {
	hasCause := r.Status.Reason == protocol.EndRequested && c.Occurred(CancelExecution, until(r.End), c.Execution)
	if r.Status.Reason == protocol.EndDeadline {
		hasCause = c.mayBeOverdue(r.End) && !c.wasFailedAtDeadline()
		c.checkDeadLettersKept(r)
	}
	if !hasCause {
		c.reportf(FalseOutcome, "got %+v at %v", r.Status, r.Interval)
	}
}

// wasFailedAtDeadline reports whether the pipeline was reported as failed, had no wait for a signal, and no request can
// have resumed it in time.
func (c *pipelineCheck) wasFailedAtDeadline() bool {
	deadline := c.Start.End.Add(c.Deadline)
	maySkip := func(m *Item) bool { return c.mayBeSkippedByOperator(m, deadline) }
	isFailed := func(r Report) bool { return r.Status.State == protocol.ExecutionFailed }
	return slices.ContainsFunc(c.Reports, isFailed) && len(c.possibleWaits(time.Time{})) == 0 && !c.Occurred(Redrive, until(deadline), c.Execution) &&
		!c.Occurred(Discard, until(deadline), c.Execution) && !slices.ContainsFunc(c.Items, maySkip)
}
