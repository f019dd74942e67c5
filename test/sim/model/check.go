package model

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Rule names a way in which a guarantee can be violated.
type Rule string

// The rules that Check applies.
const (
	Lost              Rule = "a confirmed message was lost"
	RefusedButStored  Rule = "a refused publish was stored"
	StoredTwice       Rule = "a message was stored twice"
	Duplicate         Rule = "a handler ran again without a cause"
	WrongAttempt      Rule = "an attempt or generation does not follow from the earlier outcomes"
	Early             Rule = "a message was delivered before it was due"
	HealthyDeadLetter Rule = "a healthy message was dead-lettered"
	Reordered         Rule = "a message overtook an earlier one of its FIFO group"
	Overlap           Rule = "two handlers ran for one FIFO group"
	OverGroupLimit    Rule = "more handlers ran for one group than its limit allows"
	IgnoredPause      Rule = "a paused queue delivered a new message"
	IgnoredCancel     Rule = "a cancelled message was delivered"
	IgnoredClose      Rule = "a closed execution accepted a publish"
	FalseFinish       Rule = "an execution with a pending message was reported as finished"
	DroppedButStored  Rule = "a follow-up was stored without an acknowledgment"
	RefusedHandler    Rule = "a closed execution refused the publish of a running handler"
	EarlyFinal        Rule = "the final stage of a close ran before all other messages had succeeded"
	FalseOutcome      Rule = "the outcome of an execution does not follow from its messages"
	WrongTotals       Rule = "the totals of a successful execution differ from its messages"
	RevertedState     Rule = "an execution was reopened or left a final state"
)

// commitTime bounds the transit and commit of a delivery or outcome while there is no fault.
const commitTime = time.Second

// Violation is a breach of a Rule.
type Violation struct {
	Rule     Rule
	Messages []*Message
	Detail   string // for a violation that concerns no particular message
}

func (v Violation) String() string {
	if len(v.Messages) == 0 {
		return fmt.Sprintf("%s: %s", v.Rule, v.Detail)
	}
	return fmt.Sprintf("%s: %v", v.Rule, v.Messages)
}

// Check returns the violations in the history.
func (h *History) Check() (all []Violation) {
	rules := []struct {
		rule       Rule
		isViolated func(*Message) bool
	}{
		{Lost, h.isLost},
		{RefusedButStored, isRefusedButStored},
		{StoredTwice, h.isStoredTwice},
		{Duplicate, h.hasDuplicateRun},
		{WrongAttempt, h.hasWrongAttempt},
		{Early, h.hasEarlyRun},
		{HealthyDeadLetter, h.isHealthyDeadLetter},
		{OverGroupLimit, h.exceedsGroupLimit},
		{IgnoredPause, h.ignoresPause},
		{IgnoredCancel, h.ignoresCancel},
		{IgnoredClose, h.ignoresClose},
		{FalseFinish, h.outlastsFinish},
		{DroppedButStored, isDroppedButStored},
		{RefusedHandler, h.refusesHandler},
		{EarlyFinal, h.isEarlyFinal},
		{FalseStatus, h.hasFalseStatus},
		{LostResult, h.hasLostResult},
	}
	report := func(rule Rule, messages ...*Message) {
		all = append(all, Violation{Rule: rule, Messages: messages})
	}
	for i, m := range h.Messages {
		for _, r := range rules {
			if r.isViolated(m) {
				report(r.rule, m)
			}
		}
		for _, other := range h.Messages[:i] {
			switch {
			case m.Group == "" || m.Group != other.Group || m.Queue != other.Queue:
			case h.isReordered(other, m):
				report(Reordered, other, m)
			case h.runsOverlap(m, other):
				report(Overlap, other, m)
			}
		}
	}
	return slices.Concat(all, h.checkStates(), h.checkOutcomes(), h.checkEndJobs(), h.checkPipelines())
}

func isAcknowledged(r *Run) bool { return r.Outcome == protocol.Acknowledged }

// isFatal reports whether r dead-letters its message.
func (h *History) isFatal(r *Run) bool {
	return r.Outcome == protocol.Rejected || r.Outcome == protocol.Failed && r.Attempt == h.MaxAttempts
}

// fatalRun returns the first run that dead-lettered m in a generation, or nil.
func (h *History) fatalRun(m *Message, generation int) *Run {
	return firstRun(m, func(r *Run) bool { return r.Generation == generation && h.isFatal(r) })
}

// previousAttempt returns the first failure of the attempt before r, or nil.
func previousAttempt(m *Message, r *Run) *Run {
	return firstRun(m, func(p *Run) bool {
		return p.Generation == r.Generation && p.Attempt == r.Attempt-1 && p.Outcome == protocol.Failed
	})
}

func firstRun(m *Message, match func(*Run) bool) *Run {
	if i := slices.IndexFunc(m.Runs, match); i >= 0 {
		return m.Runs[i]
	}
	return nil
}

func compareAttempts(a, b *Run) int {
	return cmp.Or(a.Generation-b.Generation, a.Attempt-b.Attempt)
}

// mayBeRemoved reports whether an operator may have deleted m during i.
func (h *History) mayBeRemoved(m *Message, i Interval) bool {
	return h.Occurred(Purge, i, m.Queue) || h.Occurred(Cancel, i, m.ID) || h.Occurred(CancelExecution, until(i.End), m.Execution)
}

// isConfirmed reports whether the mesh must deliver m, unless an operator removes it.
func (h *History) isConfirmed(m *Message) bool {
	return m.ID != "" || m.Source == FollowUp || m.IsNamed && h.Outcomes[m.Execution] == protocol.ExecutionSucceeded
}

// isFinishedBy reports whether a handler had acknowledged or dead-lettered m by the time t.
func (h *History) isFinishedBy(m *Message, t time.Time) bool {
	return firstRun(m, func(r *Run) bool { return (isAcknowledged(r) || h.isFatal(r)) && !r.End.After(t) }) != nil
}

// precedes reports whether m, or an ancestor that leads to it without a redrive, was certainly stored by the time t.
func (h *History) precedes(m *Message, t time.Time) bool {
	return h.isConfirmed(m) && !m.Publish.End.After(t) ||
		m.Source == FollowUp && h.fatalRun(m.Parent, 0) == nil && h.precedes(m.Parent, t)
}

// isPending reports whether m precedes i, and was neither finished nor removed by the end of i.
func (h *History) isPending(m *Message, i Interval) bool {
	return h.precedes(m, i.Start) && !h.isFinishedBy(m, i.End) && !h.mayBeRemoved(m, Interval{m.Publish.Start, i.End})
}

// mayBeCopied reports whether a remote broker may have repeated m because of a fault during i.
func (h *History) mayBeCopied(i Interval) bool { return h.Remote && h.Occurred(MeshFault, i) }

// mayBeReassigned reports whether a fault permits the mesh to deliver m, or its FIFO successor, without
// the outcome of one of the two runs.
func (h *History) mayBeReassigned(m *Message, earlier, later *Run) bool {
	between := Interval{earlier.Start, later.Start}
	unsettled := between // the time in which the earlier outcome depends on its worker
	if end := earlier.End.Add(commitTime); end.Before(between.End) && !h.Occurred(MeshFault, between) {
		unsettled.End = end
	}
	return h.Occurred(WorkerFault, unsettled, earlier.Worker) || h.Occurred(WorkerFault, Interval{later.Start, later.Start}, later.Worker) ||
		h.Occurred(WorkerStop, unsettled, earlier.Worker) && !earlier.End.After(later.Start) ||
		h.mayBeCopied(Interval{m.Publish.Start, later.Start})
}

func (h *History) isLost(m *Message) bool {
	if !h.isConfirmed(m) && len(m.Runs) == 0 || len(m.DeadLetters) > 0 || firstRun(m, isAcknowledged) != nil || h.mayBeRemoved(m, Since(m.Publish.Start)) {
		return false
	}
	if len(m.Runs) == 0 {
		return true
	}
	fatal := h.fatalRun(m, slices.MaxFunc(m.Runs, compareAttempts).Generation)
	return fatal == nil || !h.Occurred(Discard, Since(fatal.End), m.Queue, m.Execution, fatal.MessageID)
}

func isRefusedButStored(m *Message) bool {
	return m.Code != "" && m.Code != protocol.CodeTimeout && len(m.Runs) > 0
}

func (h *History) isStoredTwice(m *Message) bool {
	hasSecondID := firstRun(m, func(r *Run) bool { return r.MessageID != cmp.Or(m.ID, m.Runs[0].MessageID) }) != nil
	hasSecondState := len(m.DeadLetters) > 1 || len(m.DeadLetters) == 1 && firstRun(m, isAcknowledged) != nil
	mayHaveSecondID := m.Execution == "" && h.mayBeCopied(m.Publish)
	return hasSecondID && !mayHaveSecondID || hasSecondState && !h.mayBeCopied(Since(m.Publish.Start))
}

func (h *History) hasDuplicateRun(m *Message) bool {
	for i, later := range m.Runs {
		for _, earlier := range m.Runs[:i] {
			if compareAttempts(later, earlier) <= 0 && !h.mayBeReassigned(m, earlier, later) {
				return true
			}
		}
	}
	return false
}

func (h *History) hasWrongAttempt(m *Message) bool {
	return slices.ContainsFunc(m.Runs, func(r *Run) bool {
		switch {
		case r.Attempt != 1:
			return r.Attempt > h.MaxAttempts || previousAttempt(m, r) == nil
		case r.Generation != 0:
			fatal := h.fatalRun(m, r.Generation-1)
			return fatal == nil || !h.Occurred(Redrive, Interval{fatal.End, r.Start}, m.Queue, m.Execution)
		}
		return false
	})
}

func (h *History) hasEarlyRun(m *Message) bool {
	return slices.ContainsFunc(m.Runs, func(r *Run) bool {
		if p := previousAttempt(m, r); p != nil {
			for _, other := range m.Runs { // if that attempt ran twice, the backoff follows its first failure
				if compareAttempts(other, p) == 0 && other.Outcome == p.Outcome && other.End.Before(p.End) {
					p = other
				}
			}
			return h.isEarly(m, Interval{p.End, r.Start}, p.End.Add(h.Backoff<<(p.Attempt-1)))
		}
		return h.isEarly(m, Interval{m.Publish.Start, r.Start}, m.Due)
	})
}

func (h *History) isEarly(m *Message, wait Interval, due time.Time) bool {
	return wait.End.Before(due) && !h.Occurred(Release, wait, m.Queue)
}

func (h *History) isHealthyDeadLetter(m *Message) bool {
	return slices.ContainsFunc(m.DeadLetters, func(d protocol.DeadLetter) bool { return h.fatalRun(m, int(d.Generation)) == nil })
}

func (h *History) ignoresPause(m *Message) bool {
	if len(m.Runs) == 0 {
		return false
	}
	queued := Interval{m.Publish.Start, m.Runs[0].Start}
	if m.Source == FollowUp {
		queued.Start = m.Publish.End
	}
	return h.inEffect(Pause, Resume, m.Queue, queued) || h.inEffect(Pause, Resume, m.Execution, queued)
}

func (h *History) ignoresCancel(m *Message) bool {
	return slices.ContainsFunc(m.Runs, func(r *Run) bool {
		sent := Interval{r.Start.Add(-commitTime), r.Start}
		return h.inEffect(Cancel, "", m.ID, sent) && !h.Occurred(WorkerFault, sent, r.Worker) && !h.mayBeCopied(Interval{m.Publish.Start, r.Start})
	})
}

// isReordered compares two messages of one group, in the order of History.Messages.
func (h *History) isReordered(a, b *Message) bool {
	if a.Source == FollowUp {
		return len(b.Runs) > 0 && h.isPending(a, Interval{a.Publish.End, b.Runs[0].Start})
	}
	return h.overtakes(a, b) || h.overtakes(b, a)
}

func (h *History) overtakes(later, earlier *Message) bool {
	return len(later.Runs) > 0 && earlier.Due.IsZero() && h.isPending(earlier, Interval{later.Publish.Start, later.Runs[0].Start})
}

func (h *History) runsOverlap(a, b *Message) bool {
	return h.startsDuring(a, b) || h.startsDuring(b, a)
}

// startsDuring reports whether a handler of m starts without a cause while a handler of running is active.
func (h *History) startsDuring(m, running *Message) bool {
	for _, active := range running.Runs {
		for _, r := range m.Runs {
			if !r.Start.Before(active.Start) && r.Start.Before(active.End) && !h.mayBeReassigned(running, active, r) {
				return true
			}
		}
	}
	return false
}

// exceedsGroupLimit reports whether a handler of m starts while its tenant already uses its whole limit.
func (h *History) exceedsGroupLimit(m *Message) bool {
	return m.Tenant != "" && slices.ContainsFunc(m.Runs, func(r *Run) bool {
		running := 0
		for _, other := range h.Messages {
			isActive := func(a *Run) bool {
				return !r.Start.Before(a.Start) && r.Start.Before(a.End) && !h.mayBeReassigned(other, a, r) && !h.mayBeRemoved(other, Interval{other.Publish.Start, r.Start})
			}
			if other != m && other.Tenant == m.Tenant && other.Queue == m.Queue && slices.ContainsFunc(other.Runs, isActive) {
				running++
			}
		}
		return running >= h.GroupConcurrency
	})
}
