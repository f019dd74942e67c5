package driverutil

import (
	"context"
	"sync"
)

// KeyedMutex provides one lock per name. The zero value is ready to use.
type KeyedMutex struct {
	mu    sync.Mutex
	inUse map[string]*keyLock
}

type keyLock struct {
	held  chan struct{} // contains one element while locked
	users int
}

// Lock locks name and returns the unlock function.
func (s *KeyedMutex) Lock(name string) func() {
	unlock, _ := s.LockContext(context.Background(), name) // the context never ends
	return unlock
}

// LockContext locks name and returns the unlock function, or ctx's error if ctx ends first.
func (s *KeyedMutex) LockContext(ctx context.Context, name string) (func(), error) {
	s.mu.Lock()
	if s.inUse == nil {
		s.inUse = make(map[string]*keyLock)
	}
	entry := s.inUse[name]
	if entry == nil {
		entry = &keyLock{held: make(chan struct{}, 1)}
		s.inUse[name] = entry
	}
	entry.users++
	s.mu.Unlock()
	release := func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		entry.users--
		if entry.users == 0 {
			delete(s.inUse, name)
		}
	}
	select {
	case entry.held <- struct{}{}:
		return func() {
			<-entry.held
			release()
		}, nil
	case <-ctx.Done():
		release()
		return nil, ctx.Err()
	}
}
