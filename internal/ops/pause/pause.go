// Package pause keeps a mesh that was restored from a backup from acting until an operator resumes it. The mesh
// record stores the pause, and each instance follows it with a State.
//
// A paused mesh opens its ledgers read-only (see ledger.Options.PausedUntil), so no message moves and no timer fires. It
// connects to no remote broker, and starts no background task that acts on messages.
package pause

import (
	"context"
	"sync"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// ErrPaused refuses a change while the mesh is paused. Clients treat its code like an outage, and may try again.
var ErrPaused = protocol.Errorf(protocol.CodeUnavailable, "%s", wire.PausedWarning)

// State is the pause as one instance knows it. It is safe for concurrent use. The zero value and nil are not paused.
type State struct {
	mu      sync.Mutex
	resumed chan struct{} // nil unless paused
}

// Set begins or ends the pause. It does nothing if s is nil.
func (s *State) Set(isPaused bool) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case isPaused && s.resumed == nil:
		s.resumed = make(chan struct{})
	case !isPaused && s.resumed != nil:
		close(s.resumed)
		s.resumed = nil
	}
}

// Until returns a channel that is closed when the pause ends, or nil if there is no pause.
func (s *State) Until() <-chan struct{} {
	if s == nil {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.resumed
}

// IsPaused reports whether there is a pause.
func (s *State) IsPaused() bool { return s.Until() != nil }

// Err returns ErrPaused during a pause, and otherwise nil.
func (s *State) Err() error {
	if s.IsPaused() {
		return ErrPaused
	}
	return nil
}

// Warnings returns the pause's part of wire.Ready.Warnings.
func (s *State) Warnings() []string {
	if s.IsPaused() {
		return []string{wire.PausedWarning}
	}
	return nil
}

// Defer returns a background task that calls run once there is no pause, unless its context ends first.
func (s *State) Defer(run func(context.Context)) func(context.Context) {
	return func(ctx context.Context) {
		if resumed := s.Until(); resumed != nil {
			select {
			case <-resumed:
			case <-ctx.Done():
				return
			}
		}
		run(ctx)
	}
}

// Guard returns a request handler that returns ErrPaused during a pause, and otherwise calls h.
func Guard[Q, R any](s *State, h func(context.Context, Q) (R, error)) func(context.Context, Q) (R, error) {
	return func(ctx context.Context, q Q) (none R, _ error) {
		if err := s.Err(); err != nil {
			return none, err
		}
		return h(ctx, q)
	}
}

// Resume removes the pause from the mesh record, and reports whether there was one. It returns UNAVAILABLE if JetStream
// fails.
func Resume(ctx context.Context, js jetstream.JetStream) (wasPaused bool, _ error) {
	for {
		r, err := layout.Read(ctx, js.Conn())
		if err == nil && !r.Paused {
			return false, nil
		}
		if err == nil {
			r.SetPaused(false)
			err = layout.Write(ctx, js, r)
		}
		if err == nil {
			return true, nil
		}
		if protocol.CodeOf(err) != protocol.CodeConflict {
			return false, protocol.Errorf(protocol.CodeUnavailable, "failed to resume the mesh: %v; check `waybill cluster status` and repeat the command", err)
		}
	}
}
