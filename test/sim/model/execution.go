package model

import (
	"fmt"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

func (h *History) ignoresClose(m *Message) bool {
	isClosed := m.Source == Producer && h.inEffect(Close, "", m.Execution, m.Publish)
	return m.ID != "" && (isClosed || h.inEffect(CancelExecution, "", m.Execution, m.Publish))
}

func (h *History) outlastsFinish(m *Message) bool {
	return slices.ContainsFunc(h.Events, func(e *Event) bool {
		return e.Kind == Finished && e.Confirmed && e.Target == m.Execution && h.isPending(m, e.Interval)
	})
}

func isDroppedButStored(m *Message) bool { return m.Source == Dropped && len(m.Runs) > 0 }

// refusesHandler reports whether a handler's publish was refused although no fault can have ended its delivery.
func (h *History) refusesHandler(m *Message) bool {
	if m.Source != Handler || m.Code != protocol.CodeExecutionClosed {
		return false
	}
	i := Interval{m.Parent.Publish.Start, m.Publish.End}
	isDisturbed := func(r *Run) bool { return h.Occurred(WorkerFault, i, r.Worker) || h.Occurred(WorkerStop, i, r.Worker) }
	return !h.mayBeRemoved(m.Parent, i) && !h.mayBeCopied(i) && firstRun(m.Parent, isDisturbed) == nil
}

func (h *History) isEarlyFinal(m *Message) bool {
	return m.Source == Closing && slices.ContainsFunc(m.Runs, func(r *Run) bool {
		others := slices.DeleteFunc(h.messagesOf(m.Execution), func(other *Message) bool { return other == m })
		return h.refute(m.Execution, others, protocol.ExecutionSucceeded, r.Start) != ""
	})
}

// messagesOf returns the messages that an execution is known to have stored at any time.
func (h *History) messagesOf(execution string) (all []*Message) {
	for _, m := range h.Messages {
		if m.Execution == execution && (h.isConfirmed(m) || len(m.Runs) > 0) {
			all = append(all, m)
		}
	}
	return all
}

// refute returns the reason that an execution cannot have had an outcome by the time t, or "".
func (h *History) refute(execution string, messages []*Message, outcome protocol.ExecutionState, t time.Time) string {
	switch {
	case !outcome.HasEnded():
		return "that is not an outcome"
	case outcome == protocol.ExecutionCancelled && h.Occurred(CancelExecution, until(t), execution):
		return ""
	case outcome == protocol.ExecutionCancelled, !h.Occurred(Close, until(t), execution):
		return "no request has ended it"
	case outcome == protocol.ExecutionFailed:
		return h.refuteFailure(messages, t)
	}
	for _, m := range messages {
		if firstRun(m, func(r *Run) bool { return isAcknowledged(r) && !r.End.After(t) }) == nil {
			return fmt.Sprint("it had not acknowledged ", m)
		}
	}
	return ""
}

func (h *History) refuteFailure(messages []*Message, t time.Time) string {
	reason := "it had no dead letter"
	for _, m := range messages {
		mayFollowRedrive := m.Source != Producer && h.Occurred(Redrive, Since(time.Time{}), m.Execution)
		if !h.isFinishedBy(m, t) && !mayFollowRedrive {
			return fmt.Sprint("it had not finished ", m)
		}
		if firstRun(m, func(r *Run) bool { return h.isFatal(r) && !r.End.After(t) }) != nil {
			reason = ""
		}
	}
	return reason
}

// checkStates checks each state that the mesh has reported.
func (h *History) checkStates() (all []Violation) {
	for _, e := range h.Events {
		report := func(rule Rule, reason string) {
			all = append(all, Violation{Rule: rule, Detail: fmt.Sprintf("%s was %s at %v, but %s", e.Target, e.State, e.Interval, reason)})
		}
		if i := slices.IndexFunc(h.Events, e.reverts); i >= 0 {
			report(RevertedState, fmt.Sprintf("%s at %v", h.Events[i].State, h.Events[i].Interval))
		}
		if !e.State.HasEnded() {
			continue
		}
		messages := h.messagesOf(e.Target)
		if reason := h.refute(e.Target, messages, e.State, e.End); reason != "" {
			report(FalseOutcome, reason)
		} else if n := int64(len(messages)); e.State == protocol.ExecutionSucceeded && (e.Counts.Published != n || e.Counts.Acknowledged != n) {
			report(WrongTotals, fmt.Sprintf("it reported %+v for %d messages", e.Counts, n))
		}
	}
	return all
}

// reverts reports whether e has a state that cannot follow the state of an earlier event.
func (e *Event) reverts(earlier *Event) bool {
	if e.Kind != Status || earlier.Kind != Status || e.Target != earlier.Target || !earlier.End.Before(e.Start) {
		return false
	}
	isFinal := earlier.State == protocol.ExecutionSucceeded || earlier.State == protocol.ExecutionCancelled
	return e.State != earlier.State && (isFinal || e.State == protocol.ExecutionOpen)
}

// checkOutcomes checks that exactly the executions with remaining or discarded dead letters have failed.
func (h *History) checkOutcomes() (all []Violation) {
	for execution, outcome := range h.Outcomes {
		hasDead := slices.ContainsFunc(h.messagesOf(execution), func(m *Message) bool { return len(m.DeadLetters) > 0 })
		mayFail := hasDead || h.Occurred(Discard, Since(time.Time{}), execution)
		if isFailed := outcome == protocol.ExecutionFailed; isFailed && !mayFail || !isFailed && hasDead {
			all = append(all, Violation{Rule: FalseOutcome, Detail: fmt.Sprintf("%s ended as %s (has dead letters: %t)", execution, outcome, hasDead)})
		}
		if outcome == Unknown && len(h.messagesOf(execution)) > 0 {
			all = append(all, Violation{Rule: FalseOutcome, Detail: execution + " is unknown, but had messages"})
		}
	}
	return all
}
