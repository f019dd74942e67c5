package workers

import (
	"context"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// maxUserLookups limits the concurrent reads that one user's keepalives cause. A user can send
// keepalives for any number of invented workers.
const maxUserLookups = 256

// presence tracks the last keepalive of each worker on this process's monotonic clock.
type presence struct {
	timeout time.Duration

	mu             sync.Mutex
	lastSeen       map[string]time.Time
	listeningSince time.Time       // keepalives sent earlier may have been missed
	lastCheck      time.Time       // last call of checkConnection
	reconnects     uint64          // NATS reconnect count at lastCheck
	lookups        map[string]bool // workers whose record is being read
	userLookups    map[string]int  // number of lookups, by user
}

func newPresence(timeout time.Duration) *presence {
	return &presence{timeout: timeout, lastSeen: map[string]time.Time{}, lookups: map[string]bool{}, userLookups: map[string]int{}}
}

// interval returns the interval at which workers send keepalives.
func (p *presence) interval() time.Duration { return p.timeout / 3 }

// restart records that keepalives sent before now may have been missed, which gives
// every worker a full timeout again.
func (p *presence) restart(now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.listeningSince = now
}

func (p *presence) touch(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastSeen[id] = time.Now()
}

func (p *presence) remove(id string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.lastSeen, id)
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
		p.reconnects, p.listeningSince = reconnects, now
	}
	p.lastCheck = now
}

// listeningStart returns the time since which keepalives have been received without interruption.
func (p *presence) listeningStart() time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.listeningSince
}

// isExpired reports whether a worker has exceeded the keepalive timeout and its own liveness timeout. After an
// interruption in which keepalives may have been missed, no worker expires until the longer of the timeout
// and grace has passed.
func (p *presence) isExpired(id string, liveness, grace time.Duration, now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	timeout := max(p.timeout, liveness)
	return now.Sub(p.lastSeen[id]) > timeout && now.Sub(p.listeningSince) > max(timeout, grace)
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
