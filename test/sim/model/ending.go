package model

import (
	"slices"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// The rules for the end of a Pipeline.
const (
	EarlyEndJob   Rule = "an on_end job has started before a handler of its pipeline has stopped"
	HiddenFailure Rule = "a pipeline with only dead letters and waiting messages has not failed"
)

// conclusionTime bounds the time in which a mesh without faults notices that a pipeline has failed.
const conclusionTime = 5 * time.Second

// checkHandlersStopped checks that an on_end job has waited for the handlers that can have preceded its outcome. A
// worker that was cut off or has shut down may count as lost.
func (c *pipelineCheck) checkHandlersStopped(j EndJob) {
	for _, m := range c.Items {
		for _, r := range m.Runs {
			mayBeResumed := j.Outcome == protocol.ExecutionFailed && !r.Start.Before(c.earliestResume())
			mayBeLost := c.Occurred(WorkerFault, r.Interval, r.Worker) || c.Occurred(WorkerStop, r.Interval, r.Worker)
			isPending := j.Outcome == protocol.ExecutionSucceeded && !m.isAcknowledgedBy(j.At) && isAcknowledged(r) && r.Start.After(j.At) // see EarlyJoin
			if r.End.After(j.At) && !isPending && !mayBeResumed && !mayBeLost {
				c.reportf(EarlyEndJob, "got %+v for %v", j, m)
			}
		}
	}
}

// checkStillRunning checks that a pipeline had a reason to be running at the time of a report. A wait for a signal is none.
func (c *pipelineCheck) checkStillRunning(r Report) {
	i, settled := Interval{c.Start.Start, r.End}, r.Start.Add(-conclusionTime)
	if c.earliestResume().Before(r.End) || c.Occurred(MeshFault, i) || c.Occurred(WorkerFault, i) || c.Occurred(WorkerStop, i) {
		return
	}
	isFatal := func(m *Item) bool { return c.diedBy(m, 0, settled) && c.Budgets[m.Queue] == 0 }
	mayBeActive := func(m *Item) bool {
		isWaiting := m.Wait != nil || m.IsHeld && slices.ContainsFunc(c.Items, func(member *Item) bool {
			return member.isWithin(m) && (member.Wait != nil || isFatal(member))
		})
		return !m.isAcknowledgedBy(settled) && !c.diedBy(m, 0, settled) && !isWaiting
	}
	if slices.ContainsFunc(c.Items, isFatal) && !slices.ContainsFunc(c.Items, mayBeActive) {
		c.reportf(HiddenFailure, "got %+v at %v", r.Status, r.Interval)
	}
}

// checkDeadLettersKept checks that the failed items of a pipeline that has missed its deadline still have their dead letters.
func (c *pipelineCheck) checkDeadLettersKept(r Report) {
	if c.Occurred(Redrive, until(endOfTime), c.Execution) || c.Occurred(Discard, until(endOfTime), c.Execution) {
		return
	}
	for _, f := range r.Status.Failures {
		isMissing := func(m *Item) bool { return m.ID != "" && m.ID == f.MessageID && len(m.DeadLetters) == 0 }
		if f.Kind == protocol.FailureDead && slices.ContainsFunc(c.Items, isMissing) {
			c.reportf(WrongDeadLetter, "got none for %+v after the deadline", f)
		}
	}
}

// earliestWaitEnd returns the time before which no signal or timeout can have ended a wait.
func (p pipelineHistory) earliestWaitEnd() time.Time {
	times := []time.Time{endOfTime}
	for _, s := range p.Signals {
		times = append(times, s.Start)
	}
	for _, m := range p.Items {
		if m.Wait != nil && m.Wait.Timeout > 0 {
			times = append(times, m.Publish.Start.Add(m.Wait.Timeout-time.Millisecond))
		}
	}
	return slices.MinFunc(times, time.Time.Compare)
}

// possibleWaits returns the items that can have been waiting for a signal at the time t.
func (p pipelineHistory) possibleWaits(t time.Time) []*Item {
	return p.filter(func(m *Item) bool { return m.Wait != nil && (len(m.Runs) == 0 || m.Runs[0].Start.After(t)) })
}
