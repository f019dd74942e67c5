package driverutil

import "sync"

// Sessions holds the current consumer session of each queue. Drivers combine a session's state with
// the broker's counts to compute a queue's depth.
type Sessions[S comparable] struct {
	mu  sync.Mutex
	all map[string]S
}

// Begin makes x the queue's current session.
func (s *Sessions[S]) Begin(queue string, x S) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.all == nil {
		s.all = make(map[string]S)
	}
	s.all[queue] = x
}

// End removes x, unless another session has replaced it.
func (s *Sessions[S]) End(queue string, x S) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.all[queue] == x {
		delete(s.all, queue)
	}
}

// Get returns the queue's current session, or the zero value.
func (s *Sessions[S]) Get(queue string) S {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.all[queue]
}
