// Package liveness holds what routers and registries share to detect lost workers: the distribution of keepalives,
// and the rule that decides how much of a worker's silence counts against it.
package liveness

import (
	"context"
	"sync"
	"time"
)

const (
	// MaxExtension is the most that Patience.Extend adds to a worker's timeout.
	MaxExtension = 30 * time.Second
	// MaxLag is the longest delay in receiving messages at which a service does not count as overloaded.
	MaxLag = time.Second
)

// Patience keeps the mesh's own outages and overload from counting against workers. The zero value is ready to use,
// and the methods are safe for concurrent use.
type Patience struct {
	mu                      sync.Mutex
	restartedAt, extendedAt time.Time
}

// Restart gives every worker its full timeout again. It is for an outage, in which the service cannot work at all.
func (p *Patience) Restart() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.restartedAt = time.Now()
}

// Extend is like Restart, but adds at most MaxExtension to each period of silence. It is for conditions that may
// persist while the service works, such as overload.
func (p *Patience) Extend() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.extendedAt = time.Now()
}

// RestartedAt returns the time of the last Restart.
func (p *Patience) RestartedAt() time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.restartedAt
}

// HasTimedOut reports whether a worker that has been silent for the given time has exceeded its timeout.
func (p *Patience) HasTimedOut(silence, timeout time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	silence = min(silence, time.Since(p.restartedAt))
	return min(silence, time.Since(p.extendedAt)) >= timeout || silence >= timeout+MaxExtension
}

// Conn is the part of nats.Conn that CatchUp uses.
type Conn interface {
	FlushWithContext(ctx context.Context) error
	Barrier(f func()) error
}

// CatchUp waits until the subscriptions of nc have handled the messages that its server has queued for them. If that
// takes longer than MaxLag, keepalives may be unread, so it calls Extend and returns.
func (p *Patience) CatchUp(ctx context.Context, nc Conn) {
	ctx, cancel := context.WithTimeout(ctx, MaxLag)
	defer cancel()
	handled := make(chan struct{})
	if nc.FlushWithContext(ctx) == nil && nc.Barrier(func() { close(handled) }) == nil {
		select {
		case <-handled:
			return
		case <-ctx.Done():
		}
	}
	p.Extend()
}

// IsOverdue reports whether a worker has used half of its timeout. With the default timeout, it has missed a keepalive.
func IsOverdue(silence, timeout time.Duration) bool { return silence >= timeout/2 }
