package remote

import (
	"context"
	"sync"
)

// Turns keep those apart who do something with the same queue.
type Turns struct {
	mu    sync.Mutex
	inUse map[string]*turn
}

type turn struct {
	held  chan struct{} // contains one element while locked
	users int
}

// Take waits for one's turn, and returns what ends it.
func (s *Turns) Take(name string) func() {
	return s.take(name, nil)
}

// TakeContext locks name and returns the unlock function, or ctx's error if ctx ends first.
func (s *Turns) TakeContext(ctx context.Context, name string) (func(), error) {
	if unlock := s.take(name, ctx.Done()); unlock != nil {
		return unlock, nil
	}
	return nil, ctx.Err()
}

// take returns nil if cancel is closed before the lock is acquired.
func (s *Turns) take(name string, cancel <-chan struct{}) func() {
	s.mu.Lock()
	if s.inUse == nil {
		s.inUse = make(map[string]*turn)
	}
	one := s.inUse[name]
	if one == nil {
		one = &turn{held: make(chan struct{}, 1)}
		s.inUse[name] = one
	}
	one.users++
	s.mu.Unlock()
	leave := func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		one.users--
		if one.users == 0 {
			delete(s.inUse, name)
		}
	}
	select {
	case one.held <- struct{}{}:
		return func() {
			<-one.held
			leave()
		}
	case <-cancel:
		leave()
		return nil
	}
}
