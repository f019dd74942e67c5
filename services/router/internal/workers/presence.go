package workers

import (
	"context"
	"encoding/json"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/security/access"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// Timeout is the default of Worker.LivenessTimeout, in nanoseconds.
const Timeout = int64(clientwire.KeepaliveTimeout)

const (
	probeInterval          = time.Second
	maxProbeMisses         = 2           // consecutive "no responders" replies
	presenceStallThreshold = Timeout / 3 // a longer gap between checks means this process was stalled
)

// Presence detects workers that are lost while they have deliveries in flight. Keepalives,
// outcomes and probe replies show that a worker is alive. Only silent workers with in-flight
// deliveries are probed.
type Presence struct {
	opts  *Options
	cache *Cache

	mu             sync.Mutex
	listeningSince int64 // silence before this time is ignored, because the router was not listening
	lastCheck      int64
	misses         map[*Worker]int
	probed         map[string]*Worker // by id; includes deregistered workers
	deregistered   map[*Worker]int64  // time of deregistration
}

// run checks the workers periodically until ctx ends.
func (p *Presence) run(ctx context.Context) {
	t := time.NewTicker(probeInterval)
	defer t.Stop()
	p.resetTimeouts()
	for {
		select {
		case now := <-t.C:
			p.checkWorkers(p.opts.Clock.At(now))
		case <-ctx.Done():
			return
		}
	}
}

// resetTimeouts restarts every worker's timeout. The router cannot know which workers were silent
// while it was disconnected or stalled, or while the mesh was disrupted.
func (p *Presence) resetTimeouts() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.listeningSince = p.opts.Clock.Now()
	clear(p.misses)
}

// LastReset returns when the router last started or resumed listening to workers.
func (p *Presence) LastReset() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.listeningSince
}

// checkWorkers probes silent workers that have in-flight deliveries, and reports lost workers to
// the shards.
func (p *Presence) checkWorkers(now int64) {
	if !p.opts.Conn.IsConnected() {
		return
	}
	if p.detectStall(now) || p.opts.Disrupted() {
		p.resetTimeouts()
	}
	for _, w := range append(p.cache.All(), p.deregisteredWorkers(now)...) {
		if w.InFlight.Load() == 0 {
			p.clearProbeState(w)
			continue
		}
		if p.isLost(w, now) {
			p.clearProbeState(w)
			for _, shard := range p.cache.attached() {
				shard.WorkerLost(w)
			}
			continue
		}
		if now-w.LastSeen.Load() >= int64(probeInterval) {
			p.probe(w)
		}
	}
}

// detectStall records a check and reports whether the previous one was too long ago. After such a
// stall, messages from workers may still be unread.
func (p *Presence) detectStall(now int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	last := p.lastCheck
	p.lastCheck = now
	return now-last >= presenceStallThreshold
}

// isLost reports whether w has timed out, missed maxProbeMisses probes, or deregistered. A
// deregistered worker gets one probe interval, because its last outcomes may arrive after the
// deregistration. A timeout counts only if an earlier check has probed w. Otherwise w's deliveries may
// have just been sent, and NATS may be about to return them with "no responders".
func (p *Presence) isLost(w *Worker, now int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if deregisteredAt, ok := p.deregistered[w]; ok && now-deregisteredAt >= int64(probeInterval) {
		return true
	}
	if p.probed[w.ID] == w && now-max(w.LastSeen.Load(), p.listeningSince) >= w.LivenessTimeout() {
		return true
	}
	// NATS disconnects a blocked process, so misses prove nothing about a worker that has set a liveness timeout.
	return w.liveness.Load() == 0 && p.misses[w] >= maxProbeMisses && now-p.listeningSince >= Timeout
}

func (p *Presence) probe(w *Worker) {
	p.mu.Lock()
	p.probed[w.ID] = w
	p.mu.Unlock()
	subject := clientwire.WorkerSubject(w.ID, clientwire.VerbProbe)
	if err := p.opts.Conn.PublishRequest(subject, p.opts.Inbox.Subject(Reply{Worker: w.ID}), nil); err != nil {
		p.opts.Log.Debug("failed to probe worker", "worker", w.ID, "error", err)
	}
}

// HandleProbeReply records a worker's reply to a probe, or a miss.
func (p *Presence) HandleProbeReply(id string, m *nats.Msg) {
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.probed[id]
	if w == nil {
		return
	}
	if m.Header.Get(protocol.HeaderStatus) != "" {
		p.misses[w]++
		return
	}
	delete(p.misses, w)
	w.LastSeen.Store(p.opts.Clock.Now())
}

// handleKeepalive records that a worker is alive.
func (p *Presence) handleKeepalive(m *nats.Msg) {
	id, err := access.WorkerID(clientwire.UserOfInbox(m.Reply), m.Subject[len(clientwire.SubjectKeepalive):])
	if err != nil {
		return
	}
	w := p.cache.Worker(id)
	if w == nil {
		return
	}
	w.LastSeen.Store(p.opts.Clock.Now())
	var k clientwire.Keepalive
	if json.Unmarshal(m.Data, &k) == nil && w.reconnects.Swap(k.Reconnects) != k.Reconnects {
		p.reportReconnect(w)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.misses, w)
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

// deregisteredWorkers returns the recently deregistered workers and drops expired ones from the
// list.
func (p *Presence) deregisteredWorkers(now int64) []*Worker {
	p.mu.Lock()
	defer p.mu.Unlock()
	ws := make([]*Worker, 0, len(p.deregistered))
	for w, deregisteredAt := range p.deregistered {
		ws = append(ws, w)
		if w.InFlight.Load() == 0 && now-deregisteredAt > Timeout {
			delete(p.deregistered, w)
		}
	}
	return ws
}

// clearProbeState deletes w's probe state.
func (p *Presence) clearProbeState(w *Worker) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.misses, w)
	if p.probed[w.ID] == w {
		delete(p.probed, w.ID)
	}
}
