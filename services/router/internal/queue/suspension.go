package queue

// Hold suspends the deliveries of a queue during an operator's request or a transfer.
type Hold uint8

// The holds differ in how the queue is consumed from a remote broker.
const (
	HoldNone       Hold = iota
	HoldDeliveries      // consumed as without a hold
	HoldPurge           // consumed even if it is paused or has no consumer
	HoldTransfer        // consumed as without a hold; see Backlog.BeginTransfer
)

// suspension holds the independent reasons for which a queue delivers nothing. A caller that removes
// one must schedule the queue with Table.MarkDispatchable.
type suspension struct {
	paused  bool
	hold    Hold
	ended   bool
	trimmed bool

	isBeingRevised      bool
	isRevisionRequested bool // listed in Changes.requested
}

// IsBeingRevised reports whether changed options have yet to be applied to the queue's stored messages; see Changes.
func (s *suspension) IsBeingRevised() bool { return s.isBeingRevised }

// IsTrimmed reports whether the queue's execution expects no message from the queue's remote brokers.
// A subscription to all executions then does not consume the queue, which would create it there again.
func (s *suspension) IsTrimmed() bool { return s.trimmed }

// SetTrimmed sets the result of IsTrimmed.
func (s *suspension) SetTrimmed(trimmed bool) { s.trimmed = trimmed }

// HasEnded reports whether the queue's execution accepts no more messages. Its consumers then use no remote broker.
func (s *suspension) HasEnded() bool { return s.ended }

// SetEnded sets the result of HasEnded.
func (s *suspension) SetEnded(ended bool) { s.ended = ended }

// IsPaused reports whether an operator has paused the queue.
func (s *suspension) IsPaused() bool { return s.paused }

// SetPaused pauses or resumes the queue.
func (s *suspension) SetPaused(paused bool) { s.paused = paused }

// Hold returns the hold of the operation that is using the queue, or HoldNone.
func (s *suspension) Hold() Hold { return s.hold }

// SetHold begins a hold, or ends it if h is HoldNone.
func (s *suspension) SetHold(h Hold) { s.hold = h }

// IsHeld reports whether an operation or a transfer needs the queue's entries to stay in place.
func (s *suspension) IsHeld() bool { return s.hold != HoldNone }

// IsSuspended reports whether the queue delivers nothing at an operator's request.
func (s *suspension) IsSuspended() bool {
	return s.paused || s.hold != HoldNone && s.hold != HoldTransfer
}
