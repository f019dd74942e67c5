package nodewatch

import "sync/atomic"

const (
	// maxUnansweredChecks is the number of checks after a ping without any input at which a node counts as hung.
	maxUnansweredChecks = 3
	// maxPatientChecks is the number of such checks at which a second connection tests a single server.
	maxPatientChecks = 2
	// maxIdleChecks is the number of checks without input at which an idle connection needs a ping. It exceeds the
	// interval of a worker's heartbeat, which therefore is that worker's only round trip.
	maxIdleChecks = 6
	// minBusyChecks is the number of consecutive checks with input after which more input is expected.
	minBusyChecks = 2
)

// silence measures for how long a server has sent nothing. It counts checks instead of time, so that a pause of this
// process is not mistaken for a hung server. Only the atomic fields are safe for concurrent use.
type silence struct {
	hasRead, hasWritten atomic.Bool // since the last check

	busyChecks   int // consecutive checks with input
	silentChecks int // consecutive checks without input
	pingedAt     int // silentChecks when a ping became due, or 0
}

// check records the end of an interval and reports whether a ping is due. isPeriodic means that nats.go pings in every
// interval, so that input is always expected.
func (s *silence) check(isPeriodic bool) bool {
	expectsInput := s.hasWritten.Swap(false) || s.busyChecks >= minBusyChecks || isPeriodic
	if s.hasRead.Swap(false) {
		s.busyChecks, s.silentChecks, s.pingedAt = s.busyChecks+1, 0, 0
		return false
	}
	s.busyChecks = 0
	s.silentChecks++
	if s.pingedAt > 0 || !expectsInput && s.silentChecks < maxIdleChecks {
		return false
	}
	s.pingedAt = s.silentChecks
	return !isPeriodic
}

// isOverdue reports whether the server has ignored a ping for maxPatientChecks.
func (s *silence) isOverdue() bool {
	return s.pingedAt > 0 && s.silentChecks-s.pingedAt >= maxPatientChecks
}

// isHung reports whether the server has ignored a ping for maxUnansweredChecks.
func (s *silence) isHung() bool {
	return s.pingedAt > 0 && s.silentChecks-s.pingedAt >= maxUnansweredChecks
}
