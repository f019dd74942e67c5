package triage

import (
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/storage/message"
)

// TaskActor returns the actor that a task records in the history of the messages that it redrives.
// Selector.MatchHistory recognizes it.
func TaskActor(actor, taskID string) string {
	return strings.TrimSpace(actor + " (task " + taskID + ")")
}

// NeedsHistory reports whether s tests the history of a message. Only a message that has been redriven
// can then match.
func (s *Selector) NeedsHistory() bool { return s.taskActor != "" }

// MatchHistory reports whether the selected task, if any, was the last to redrive a message. It is false
// if so many attempts followed that redrive that the history has dropped it.
func (s *Selector) MatchHistory(m *message.Message, meta *message.Meta) bool {
	if !s.NeedsHistory() {
		return true
	}
	events, _ := message.HistoryOf(m, meta)
	for _, e := range slices.Backward(events) {
		if e.Kind == message.EventRedriven {
			return strings.HasSuffix(e.Actor, s.taskActor)
		}
	}
	return false
}
