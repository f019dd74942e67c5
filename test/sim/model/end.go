package model

import (
	"fmt"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// WrongEndJobs is the rule for the sequence of an execution's on_end jobs.
const WrongEndJobs Rule = "the on_end jobs do not report each outcome once"

// EndJob is a delivery of an on_end job.
type EndJob struct {
	protocol.RunEnd

	At        time.Time
	MessageID string
}

// endJobsOf returns the first delivery of each on_end job of an execution, in order of their sequence numbers.
func (h *History) endJobsOf(execution string) (jobs []EndJob) {
	for _, j := range h.EndJobs {
		isRepeated := func(other EndJob) bool { return other.RunEnd == j.RunEnd && other.MessageID == j.MessageID }
		if j.ID == execution && !slices.ContainsFunc(jobs, isRepeated) {
			jobs = append(jobs, j)
		}
	}
	slices.SortFunc(jobs, func(a, b EndJob) int { return int(a.Sequence - b.Sequence) })
	return jobs
}

// refuteEndJobs returns the reason that jobs cannot be those of an execution with the given last outcome, or "".
func refuteEndJobs(jobs []EndJob, last protocol.ExecutionState, mayHaveResumed bool) string {
	if len(jobs) == 0 || jobs[len(jobs)-1].Outcome != last {
		return fmt.Sprint("the last job does not report the outcome ", last)
	}
	for i, j := range jobs {
		switch {
		case j.Sequence != int64(i+1):
			return "a sequence number is missing or repeated"
		case (j.Outcome == protocol.ExecutionSucceeded) != (j.Reason == "" && j.Cause == ""):
			return "a reason or cause contradicts its outcome"
		case i == 0:
		case jobs[i-1].Outcome != protocol.ExecutionFailed:
			return "a job follows a final outcome"
		case j.Outcome != protocol.ExecutionCancelled && !mayHaveResumed:
			return "no request has resumed the execution"
		}
	}
	return ""
}

// checkEndJobs checks the on_end jobs of the executions that were closed.
func (h *History) checkEndJobs() (all []Violation) {
	for execution, outcome := range h.Outcomes {
		jobs := h.endJobsOf(execution)
		if len(jobs) == 0 && !h.Occurred(NameEndJob, Since(time.Time{}), execution) {
			continue
		}
		if reason := refuteEndJobs(jobs, outcome, h.Occurred(Redrive, Since(time.Time{}), execution)); reason != "" {
			all = append(all, Violation{Rule: WrongEndJobs, Detail: fmt.Sprintf("%s got %+v, but %s", execution, jobs, reason)})
		}
		for _, j := range jobs {
			if reason := h.refute(execution, h.messagesOf(execution), j.Outcome, j.At); reason != "" {
				all = append(all, Violation{Rule: FalseOutcome, Detail: fmt.Sprintf("%s got %+v, but %s", execution, j, reason)})
			}
		}
	}
	return all
}

// checkPipelineEndJobs checks the on_end jobs of a pipeline whose last report has a final state.
func (c *pipelineCheck) checkPipelineEndJobs() {
	jobs := c.endJobsOf(c.Execution)
	if !c.HasEndJob && len(jobs) == 0 || len(c.Reports) == 0 {
		return
	}
	if reason := refuteEndJobs(jobs, c.Reports[len(c.Reports)-1].Status.State, c.earliestResume().Before(endOfTime)); reason != "" {
		c.reportf(WrongEndJobs, "got %+v, but %s", jobs, reason)
	}
	outcomes := map[int64]bool{}
	for _, r := range c.Reports {
		if r.Status.State.HasEnded() {
			outcomes[r.Status.EndedAt.UnixMilli()] = true
		}
	}
	if len(jobs) < len(outcomes) {
		c.reportf(WrongEndJobs, "got %+v for %d reported outcomes", jobs, len(outcomes))
	}
	for _, j := range jobs {
		c.checkHandlersStopped(j)
		if j.Outcome == protocol.ExecutionSucceeded {
			c.checkFinished(nil, j.At)
		} else if j.Outcome == protocol.ExecutionFailed && !c.mayFail(j.At) || j.Outcome == protocol.ExecutionCancelled && !c.mayBeCancelled(j.At) {
			c.reportf(FalseOutcome, "got %+v", j)
		}
	}
}
