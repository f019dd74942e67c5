package driverutil

import "sync"

// Sessions holds the current consumer session of each queue. Drivers combine a session's state with
// the broker's counts to compute a queue's depth.
type Sessions[S comparable] struct{ byQueue sync.Map }

// Begin makes x the queue's current session.
func (s *Sessions[S]) Begin(queue string, x S) { s.byQueue.Store(queue, x) }

// End removes x, unless another session has replaced it.
func (s *Sessions[S]) End(queue string, x S) { s.byQueue.CompareAndDelete(queue, x) }

// Get returns the queue's current session, or the zero value.
func (s *Sessions[S]) Get(queue string) S {
	stored, _ := s.byQueue.Load(queue)
	x, _ := stored.(S)
	return x
}
