package model

import (
	"slices"
	"time"
)

// fitsBudgets reports whether the budgets cover the failed items, given which acknowledgments count as a stage's success.
func (p pipelineHistory) fitsBudgets(failed []*Item, isSuccess func(*Item) bool) bool {
	counts := map[string]int{}
	for _, m := range failed {
		counts[m.Queue]++
		hasSuccess := slices.ContainsFunc(p.Items, func(other *Item) bool { return other.Queue == m.Queue && isSuccess(other) })
		if m.IsFinal || counts[m.Queue] > p.Budgets[m.Queue] || !hasSuccess {
			return false
		}
	}
	return true
}

// maySkip reports whether the budgets can have skipped the items by the time t.
func (p pipelineHistory) maySkip(items []*Item, t time.Time) bool {
	return p.fitsBudgets(items, func(m *Item) bool { return m.isAcknowledgedBy(t) }) &&
		!slices.ContainsFunc(items, func(m *Item) bool { return p.wasBusySinceFailure(m, t) })
}

// wasBusySinceFailure reports whether another item was running or retrying from the first failure of m until the time t.
func (p pipelineHistory) wasBusySinceFailure(m *Item, t time.Time) bool {
	fatal := p.fatalRun(&m.Message, 0)
	return fatal != nil && !p.mayBeDropped(m, t) && slices.ContainsFunc(p.Items, func(other *Item) bool {
		return len(other.Runs) > 0 && other.Runs[0].Start.Before(fatal.End) && !p.isFinishedBy(&other.Message, t) && !p.mayBeDropped(other, t)
	})
}

// mayFail reports whether the pipeline can have failed by the time t. A success after a resumption may have come too late.
func (p pipelineHistory) mayFail(t time.Time) bool {
	cutoff := slices.MinFunc([]time.Time{t, p.earliestResume()}, time.Time.Compare)
	return !p.fitsBudgets(p.possibleFailures(t), func(m *Item) bool { return p.wasAccepted(m) == yes && m.isAcknowledgedBy(cutoff) })
}

func (p pipelineHistory) possibleFailures(t time.Time) []*Item {
	return p.filter(func(m *Item) bool { return p.mayHaveFailed(m, t) })
}

// earliestResume returns the time before which no request, signal or timeout can have resumed the failed pipeline.
func (p pipelineHistory) earliestResume() time.Time {
	times := []time.Time{p.earliestWaitEnd()}
	for _, e := range p.Events {
		isTarget := e.Target == p.Execution || slices.ContainsFunc(p.Items, func(m *Item) bool { return m.ID == e.Target })
		if isTarget && (e.Kind == Redrive || e.Kind == Skip || e.Kind == Discard) {
			times = append(times, e.Start)
		}
	}
	return slices.MinFunc(times, time.Time.Compare)
}
