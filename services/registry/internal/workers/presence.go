package workers

import (
	"context"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/liveness"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// maxUserLookups limits the concurrent reads that one user's keepalives cause. A user can send
// keepalives for any number of invented workers.
const maxUserLookups = 256

// presence tracks the last keepalive of each worker on this process's monotonic clock.
type presence struct {
	liveness.Patience

	timeout time.Duration

	mu          sync.Mutex
	lastSeen    map[string]time.Time
	slowAt      map[string]time.Time // the last keepalive that reported a slow link
	lastCheck   time.Time            // last call of checkConnection
	reconnects  uint64               // NATS reconnect count at lastCheck
	lookups     map[string]bool      // workers whose record is being read
	userLookups map[string]int       // number of lookups, by user
}

func newPresence(timeout time.Duration) *presence {
	return &presence{
		timeout: timeout, lastSeen: map[string]time.Time{}, slowAt: map[string]time.Time{},
		lookups: map[string]bool{}, userLookups: map[string]int{},
	}
}

// interval returns the interval at which workers send keepalives.
func (p *presence) interval() time.Duration { return p.timeout / 3 }

func (p *presence) touch(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastSeen[id] = time.Now()
}

func (p *presence) remove(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.lastSeen, id)
	delete(p.slowAt, id)
}

func (p *presence) markSlow(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.slowAt[id] = time.Now()
}

func (p *presence) isSlow(id string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Since(p.slowAt[id]) < p.timeout
}

// checkConnection restarts all timeouts if NATS does not respond, the connection was replaced, or this process stalled.
// It makes a round trip, because a connection that has stopped delivering keepalives can stay open for longer than the
// timeout. After a stall, keepalives may still be waiting to be read.
func (p *presence) checkConnection(ctx context.Context, nc *nats.Conn) {
	ctx, cancel := context.WithTimeout(ctx, p.interval())
	defer cancel()
	responds := nc.IsConnected() && nc.FlushWithContext(ctx) == nil
	reconnects, now := nc.Stats().Reconnects, time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	stalled := now.Sub(p.lastCheck) > p.interval()
	if reconnects != p.reconnects || !responds || stalled {
		p.reconnects = reconnects
		p.Restart()
	}
	p.lastCheck = now
}

// silence returns the time between a worker's last keepalive and now.
func (p *presence) silence(id string, now time.Time) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return now.Sub(p.lastSeen[id])
}

// isExpired reports whether a worker has reached its timeout, and grace has passed since the last outage.
func (p *presence) isExpired(id string, timeout, grace time.Duration, now time.Time) bool {
	return p.HasTimedOut(p.silence(id, now), timeout) && now.Sub(p.RestartedAt()) > grace
}

// beginLookup marks a worker's record as being read from the bucket. It returns false if a read is
// already in progress, or if the worker's user has reached maxUserLookups. If it returns true, the
// caller must call endLookup.
func (p *presence) beginLookup(id string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	user, _ := clientwire.SplitWorker(id)
	if p.lookups[id] || p.userLookups[user] >= maxUserLookups {
		return false
	}
	p.userLookups[user]++
	p.lookups[id] = true
	return true
}

func (p *presence) endLookup(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.lookups, id)
	user, _ := clientwire.SplitWorker(id)
	p.userLookups[user]--
	if p.userLookups[user] == 0 {
		delete(p.userLookups, user)
	}
}
