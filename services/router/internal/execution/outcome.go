package execution

import (
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// conclusion decides what follows for an execution r from one snapshot c of its messages.
type conclusion struct {
	table  *Table
	run    *run
	counts *snapshot
}

// draw stages the change of state, if any.
func (cn conclusion) draw() {
	t, r, c := cn.table, cn.run, cn.counts
	if r.Summary != nil || c.isStale {
		return
	}
	total := c.total()
	if r.State != protocol.ExecutionCancelled {
		r.Abandoned = r.Abandoned || c.hasLostForeign
	}
	switch {
	case r.State == "":
		if total.Pending()+total.Dead > 0 { // only a broker knows of them
			t.open(r, scope.ApplicationOf(c.usedRoutes()[0]))
			t.put(r)
		}
	case r.State == protocol.ExecutionFailed && !r.isOutOfQuota() && c.hasNewWork():
		t.resume(r)
	case cn.fitsBudgets():
		skipAll(t, r)
	case !c.isIdle():
	case c.isTracked:
		cn.drawFromItems()
	case r.State == protocol.ExecutionCancelled && c.purge && (total.Dead == 0 || r.sparesDeadLetters()):
		cn.end(protocol.ExecutionCancelled)
	}
}

// end stages the outcome of r, unless it already has that one, and its summary unless it can be resumed.
func (cn conclusion) end(outcome protocol.ExecutionState) {
	t, r, c := cn.table, cn.run, cn.counts
	t.Ledger.Atomically(outcomeSize, func() {
		switch {
		case r.State != outcome:
			t.transition(r, outcome, "", "")
			r.isResumed = false
			var s protocol.ExecutionStatus
			if outcome == protocol.ExecutionFailed {
				r.FailedItems = c.total().Failed
				cn.noteExceededBudgets()
				s = t.reporter.status(r, c)
			}
			t.reportOutcome(r, s.Reason, s.Cause)
		case outcome == protocol.ExecutionFailed:
			r.Expired = t.nowMs()
		}
		if cn.isResumable() {
			t.put(r)
		} else {
			cn.summarize()
		}
		r.afterCommit(r.notify)
	})
}

// summarize stages r's final counts, after which its queues can be deleted.
func (cn conclusion) summarize() {
	t, r, c := cn.table, cn.run, cn.counts
	totals := func(n protocol.ExecutionCounts) [4]int64 {
		return [4]int64{n.Published, n.Acknowledged, n.FailedAttempts, n.Discarded}
	}
	r.Summary = map[string][4]int64{"": totals(c.total())}
	for _, name := range c.usedRoutes() {
		r.Summary[name] = totals(c.routes[name].ExecutionCounts)
	}
	r.summarizeItems(c)
	r.UntakenSignals, _ = t.Signals.Untaken(r.id)
	r.KeepsDeadLetters = r.sparesDeadLetters() || c.isTracked && c.hasRedrivable()
	if c.isTracked && c.total().Skipped > 0 && !r.KeepsDeadLetters {
		r.SkippedUsage = ledger.EstimateUsage(c.total().Dead, c.deadBytes)
	}
	r.Abandoned = r.Abandoned || r.State == protocol.ExecutionFailed
	r.Final, r.OverBudget, r.Elsewhere = nil, nil, c.isPartial
	if r.State != protocol.ExecutionFailed { // a cancellation can follow a failure
		r.OnEnd = nil
	}
	t.retention.retain(r, t.put(r))
	t.Shard.ForgetPause(r.id)
}

// drawFromItems is the part of draw for an idle execution whose items have records.
func (cn conclusion) drawFromItems() {
	t, r, c := cn.table, cn.run, cn.counts
	switch total := c.total(); {
	case c.absent > 0:
		if c.isStale = true; c.isConfirmed {
			t.Items.MarkLost(r.id)
		}
	case r.State == protocol.ExecutionOpen, r.hasUncheckedDeadLetters(c):
	case total.Failed+total.Held+total.Pending()+c.onBrokers == 0 && total.Dead <= total.Skipped && !r.Abandoned:
		if r.Final != nil {
			cn.holdFinal()
		} else {
			cn.end(protocol.ExecutionSucceeded)
		}
	case r.State != protocol.ExecutionFailed || !cn.isResumable():
		cn.end(protocol.ExecutionFailed)
	}
}

// isResumable reports whether r, which has ended, must keep its queues for a redrive or a skip.
func (cn conclusion) isResumable() bool {
	t, r, c := cn.table, cn.run, cn.counts
	return r.State == protocol.ExecutionFailed && (r.resumeWindow(t.nowMs()) > 0 || c.waits > 0) && (c.hasRedrivable() || !r.Abandoned)
}

// holdFinal stages the final stage of a close as the message of the outermost join, once all other messages have finished.
// Those were no members of that join, which therefore has only their results and is released at once.
func (cn conclusion) holdFinal() {
	t, r, c := cn.table, cn.run, cn.counts
	final := r.Final
	for route, n := range c.routes {
		r.OmitsResults = r.OmitsResults || n.Acknowledged > 0 && !t.Queues.Stages.Declares(scope.ScopedName(r.id, route))
	}
	r.Final, c.isStale = nil, true
	t.Ledger.Atomically(outcomeSize, func() {
		m, err := message.Decode(final.Message)
		if err == nil {
			err = t.Joins.Hold(final.Queue, m)
		}
		if skipped := c.total().Skipped; err == nil && skipped > 0 {
			err = t.Joins.AddSkipped(final.Queue, message.OutermostJoin, m.Account(), skipped)
		}
		if err != nil { // ParseEnding rules this out
			t.Log.Error("failed to store the final stage", "execution", r.id, "error", err)
			r.Abandoned = true
		}
		t.resume(r)
	})
}
