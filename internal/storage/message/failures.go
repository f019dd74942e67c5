package message

import "github.com/waybill-mq/waybill/pkg/protocol"

// FailedAttempts returns the attempts of one generation in an encoded history that have failed, timed out or were
// rejected, oldest first. It ignores a repetition of earlier events, so the history may be joined from overlapping parts.
func FailedAttempts(history []byte, generation uint32) (failed []protocol.FailedAttempt) {
	events, _ := decodeHistory(history)
	var last uint32
	for _, e := range events {
		isFailure := e.Outcome == protocol.Failed || e.Outcome == protocol.Timeout || e.Outcome == protocol.Rejected
		if e.Kind == EventAttempt && isFailure && e.Generation == generation && e.Attempt > last {
			last = e.Attempt
			failed = append(failed, protocol.FailedAttempt{Attempt: e.Attempt, Outcome: e.Outcome, Error: e.Error})
		}
	}
	return failed
}

// AddFailedAttempts appends the FailedAttempts of another history to m.History, without their times and workers.
func (m *Meta) AddFailedAttempts(history []byte) {
	for _, f := range FailedAttempts(history, m.Generation) {
		m.AddEvent(Event{Kind: EventAttempt, Generation: m.Generation, Attempt: f.Attempt, Outcome: f.Outcome, Error: f.Error})
	}
}
