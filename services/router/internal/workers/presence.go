package workers

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/liveness"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Timeout is the default of Worker.LivenessTimeout, in nanoseconds.
const Timeout = int64(clientwire.KeepaliveTimeout)

const (
	probeInterval          = time.Second
	presenceStallThreshold = Timeout / 3 // a longer gap between checks means this process was stalled
)

// Presence detects workers that are lost while they have deliveries in flight. Keepalives, outcomes and probe replies
// show that a worker is alive. A worker is lost when it deregisters, or after its liveness timeout, which
// liveness.Patience extends. Neither a closed connection nor the state of another worker changes that time.
type Presence struct {
	opts      *Options
	conn      probeConn
	cache     *Cache
	patience  liveness.Patience
	lastReset atomic.Int64

	// Only checkWorkers uses the following fields.
	lastCheck int64
	probed    map[*Worker]bool // by the previous check

	mu           sync.Mutex
	deregistered map[*Worker]int64 // time of deregistration
}

// probeConn is the part of nats.Conn that Presence uses.
type probeConn interface {
	liveness.Conn
	IsConnected() bool
	PublishRequest(subject, reply string, data []byte) error
}

func newPresence(o *Options, cache *Cache) *Presence {
	return &Presence{opts: o, conn: o.Conn, cache: cache, deregistered: make(map[*Worker]int64)}
}

// run checks the workers periodically until ctx ends.
func (p *Presence) run(ctx context.Context) {
	t := time.NewTicker(probeInterval)
	defer t.Stop()
	p.resetTimeouts()
	for {
		select {
		case <-t.C:
			p.checkWorkers(ctx)
		case <-ctx.Done():
			return
		}
	}
}

// resetTimeouts restarts every worker's timeout. The router cannot know which workers were silent during an outage.
func (p *Presence) resetTimeouts() {
	p.patience.Restart()
	p.lastReset.Store(p.opts.Clock.Now())
}

// LastReset returns when the router last started or resumed listening to workers.
func (p *Presence) LastReset() int64 { return p.lastReset.Load() }

// checkWorkers probes the overdue workers that have in-flight deliveries, and reports lost workers to the shards.
func (p *Presence) checkWorkers(ctx context.Context) {
	p.observeMesh()
	if !p.conn.IsConnected() {
		return
	}
	previous, lost := p.probed, p.findDeregistered()
	p.probed = p.probeOverdue()
	if len(p.probed)+len(lost) == 0 {
		return
	}
	p.patience.CatchUp(ctx, p.conn)
	p.observeMesh()
	for w := range p.probed {
		// One check is not enough: the deliveries may have just been sent, and NATS may be about to return them.
		if previous[w] && p.patience.HasTimedOut(p.silenceOf(w), time.Duration(w.LivenessTimeout())) {
			delete(p.probed, w)
			lost = append(lost, w)
		}
	}
	for _, w := range lost {
		for _, shard := range p.cache.attached() {
			shard.WorkerLost(w)
		}
	}
}

// observeMesh records the conditions under which a live worker can seem silent or disconnected.
func (p *Presence) observeMesh() {
	now := p.opts.Clock.Now()
	switch gap := now - p.lastCheck; {
	case gap >= presenceStallThreshold, !p.conn.IsConnected(), p.opts.Mesh.HasOutage(clientwire.KeepaliveTimeout):
		p.resetTimeouts()
	case p.opts.Mesh.Disrupted():
		p.patience.Extend()
		p.lastReset.Store(now)
	case gap > int64(probeInterval+liveness.MaxLag):
		p.patience.Extend()
	}
	p.lastCheck = now
}

func (p *Presence) silenceOf(w *Worker) time.Duration {
	return time.Duration(p.opts.Clock.Now() - w.LastSeen.Load())
}

// findDeregistered returns the workers that have left the registry and still have deliveries in flight.
func (p *Presence) findDeregistered() (lost []*Worker) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for w, at := range p.deregistered {
		switch age := p.opts.Clock.Now() - at; {
		case age < int64(probeInterval): // its last outcomes may arrive after the deregistration
		case w.InFlight.Load() > 0:
			lost = append(lost, w)
		case age > Timeout:
			delete(p.deregistered, w)
		}
	}
	return lost
}

// probeOverdue probes and returns the overdue workers that have deliveries in flight. The instances that relay their
// keepalives may hang.
func (p *Presence) probeOverdue() map[*Worker]bool {
	probed := make(map[*Worker]bool)
	for _, w := range p.cache.All() {
		isOverdue := liveness.IsOverdue(p.silenceOf(w), time.Duration(w.LivenessTimeout()))
		w.isOverdue.Store(isOverdue)
		if !isOverdue || w.InFlight.Load() == 0 {
			continue
		}
		probed[w] = true
		subject := clientwire.WorkerSubject(w.ID, clientwire.VerbProbe)
		if err := p.conn.PublishRequest(subject, p.opts.Inbox.Subject(Reply{Worker: w.ID}), nil); err != nil {
			p.opts.Log.Debug("failed to probe worker", "worker", w.ID, "error", err)
		}
	}
	return probed
}

// HandleProbeReply records a worker's reply to a probe. It ignores the "no responders" reply of NATS.
func (p *Presence) HandleProbeReply(id string, m *nats.Msg) {
	if w := p.cache.Worker(id); w != nil && m.Header.Get(protocol.HeaderStatus) == "" {
		w.LastSeen.Store(p.opts.Clock.Now())
	}
}

// handleKeepalive records that a worker is alive.
func (p *Presence) handleKeepalive(k liveness.Keepalive) {
	w, now := p.cache.Worker(k.Worker), p.opts.Clock.Now()
	if w == nil {
		return
	}
	w.LastSeen.Store(now)
	if k.Slow {
		w.slowUntil.Store(now + Timeout)
	}
	p.mu.Lock()
	hasReconnected := k.Reconnects > w.reconnects // a relayed keepalive can arrive after a newer one
	w.reconnects = max(w.reconnects, k.Reconnects)
	p.mu.Unlock()
	if hasReconnected {
		p.reportReconnect(w)
	}
}

// reportReconnect notifies the shards that deliveries to w may have been lost with a connection.
func (p *Presence) reportReconnect(w *Worker) {
	if w.InFlight.Load() > 0 {
		for _, shard := range p.cache.attached() {
			shard.WorkerReconnected(w)
		}
	}
}

// markDeregistered records that w has left the registry. Its remaining deliveries soon end with a
// lost worker outcome.
func (p *Presence) markDeregistered(w *Worker) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.deregistered[w] = p.opts.Clock.Now()
}
