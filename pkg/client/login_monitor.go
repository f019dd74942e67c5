package client

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
)

// loginCheckInterval is the minimum time between two checks of refused credentials. A check opens
// additional connections.
const loginCheckInterval = time.Second

// refusal is a reconnect that NATS refused.
type refusal struct{ cause error }

// loginMonitor finds out why NATS refuses a reconnect. A refusal alone is not permanent, because a
// restarting mesh refuses every user until its user store is open.
type loginMonitor struct {
	log *slog.Logger
	// check returns an error if a refusal's cause is that the credentials were revoked or expired.
	check    func(ctx context.Context, cause error) error
	refusals chan refusal
	// reconnecting is set by the connection's handlers, which nats.go calls in the order of events.
	reconnecting atomic.Bool
	// revoked is true if the server ended the last connection with nats.ErrAuthRevoked. It reports
	// no cause when it refuses the reconnect.
	revoked atomic.Bool
	refused atomic.Bool // a reconnect was refused since the last connection
	warned  atomic.Bool // the refusal has been logged
}

// observe reports whether an asynchronous NATS error concerns the login, and records it if so.
func (m *loginMonitor) observe(err error) bool {
	revoked := errors.Is(err, nats.ErrAuthRevoked)
	if !revoked && !errors.Is(err, nats.ErrAuthorization) && !errors.Is(err, nats.ErrAuthExpired) && !errors.Is(err, nats.ErrAccountAuthExpired) {
		return false
	}
	if !m.reconnecting.Load() { // the reconnect may succeed with a renewed credentials file
		m.revoked.Store(revoked)
		return true
	}
	if m.revoked.Load() {
		err = nats.ErrAuthRevoked
	}
	m.refused.Store(true)
	select {
	case m.refusals <- refusal{err}:
	default:
	}
	return true
}

// reset forgets the refusals after a successful reconnect.
func (m *loginMonitor) reset() {
	m.reconnecting.Store(false)
	m.revoked.Store(false)
	m.refused.Store(false)
	m.warned.Store(false)
	select {
	case <-m.refusals:
	default:
	}
}

// run checks each refusal. It returns the error of the first permanent one, or nil when ctx ends.
func (m *loginMonitor) run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case r := <-m.refusals:
			if err := m.check(ctx, r.cause); err != nil {
				return err
			}
			if ctx.Err() == nil && m.refused.Load() && !m.warned.Swap(true) {
				m.log.Warn("the mesh refused the login; retrying", "error", r.cause)
			}
			waitFor(ctx, nil, loginCheckInterval)
		}
	}
}
