package model

import (
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// The rules for the statuses of a message whose queue keeps results. Its handlers return the payload as their result.
const (
	FalseStatus Rule = "a status contradicts the runs of its message"
	LostResult  Rule = "a finished message has no result, or another one"
)

// Observation is the reply to a request for the status of a message. Its State is empty for NOT_FOUND.
type Observation struct {
	Interval

	State  protocol.MessageState
	Result string
	// IsLast is set if all queues had drained before the request.
	IsLast bool
}

// hasOwnRun reports whether a run with the ID of m matches. A repeated publish can store a second copy with another ID
// (see isStoredTwice), and that copy has its own status.
func hasOwnRun(m *Message, match func(*Run) bool) bool {
	return firstRun(m, func(r *Run) bool { return r.MessageID == m.ID && match(r) }) != nil
}

func (h *History) hasFalseStatus(m *Message) bool {
	return slices.ContainsFunc(m.Observations, func(o Observation) bool {
		hasEndedBy := func(match func(*Run) bool) bool {
			return hasOwnRun(m, func(r *Run) bool { return match(r) && !r.End.After(o.End) })
		}
		switch o.State {
		case protocol.MessageSucceeded:
			return !hasEndedBy(isAcknowledged)
		case protocol.MessageDead:
			return !hasEndedBy(h.isFatal)
		case protocol.MessageCancelled, "":
			return !h.mayBeRemoved(m, Interval{m.Publish.Start, o.End}) && (o.State != "" || !hasEndedBy(h.isFatal))
		case protocol.MessageUnknown:
			return !h.Remote
		default:
			return o.IsLast
		}
	})
}

func (h *History) hasLostResult(m *Message) bool {
	return slices.ContainsFunc(m.Observations, func(o Observation) bool {
		if o.State == protocol.MessageSucceeded {
			return o.Result != m.Payload
		}
		if slices.ContainsFunc(m.Observations, func(p Observation) bool { return p.State == protocol.MessageSucceeded && p.End.Before(o.Start) }) {
			return true
		}
		isDead := len(m.DeadLetters) > 0 && o.State != protocol.MessageDead && !h.mayBeCopied(Since(m.Publish.Start))
		return o.IsLast && (isDead || hasOwnRun(m, isAcknowledged)) && !h.mayBeRemoved(m, Since(m.Publish.Start))
	})
}
