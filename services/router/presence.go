package router

import (
	"context"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Qworkers_Presence detects workers that are lost while they have deliveries in flight. Keepalives,
// outcomes and probe replies show that a worker is alive. Only silent workers with in-flight
// deliveries are probed.
type Qworkers_Presence struct {
	svc *Service

	mu             sync.Mutex
	listeningSince int64 // silence before this time is ignored, because the router was not listening
	lastCheck      int64
	misses         map[*Qworkers_Worker]int
	probed         map[string]*Qworkers_Worker // by id; includes deregistered workers
	deregistered   map[*Qworkers_Worker]int64  // time of deregistration
}

const (
	probeInterval          = time.Second
	maxProbeMisses         = 2                                // consecutive "no responders" replies
	Qworkers_Timeout       = int64(protocol.KeepaliveTimeout) // maximum silence
	presenceStallThreshold = Qworkers_Timeout / 3             // a longer gap between checks means this process was stalled
)

func newPresenceMonitor(s *Service) *Qworkers_Presence {
	return &Qworkers_Presence{
		svc: s, misses: make(map[*Qworkers_Worker]int), probed: make(map[string]*Qworkers_Worker), deregistered: make(map[*Qworkers_Worker]int64),
	}
}

// run checks the workers periodically until ctx ends.
func (p *Qworkers_Presence) run(ctx context.Context) {
	t := time.NewTicker(probeInterval)
	defer t.Stop()
	p.resetTimeouts()
	for {
		select {
		case now := <-t.C:
			p.checkWorkers(p.svc.clock(now))
		case <-ctx.Done():
			return
		}
	}
}

// resetTimeouts restarts every worker's timeout. The router cannot know which workers were silent
// while it was disconnected or stalled.
func (p *Qworkers_Presence) resetTimeouts() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.listeningSince = p.svc.clock(time.Now())
	clear(p.misses)
}

// LastReset returns when the router last started or resumed listening to workers.
func (p *Qworkers_Presence) LastReset() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.listeningSince
}

// checkWorkers probes silent workers that have in-flight deliveries, and reports lost workers to
// the shards.
func (p *Qworkers_Presence) checkWorkers(now int64) {
	if !p.svc.conn.IsConnected() {
		return
	}
	if p.detectStall(now) {
		p.resetTimeouts()
	}
	for _, w := range append(p.svc.workers.All(), p.deregisteredWorkers(now)...) {
		if w.InFlight.Load() == 0 {
			p.clearProbeState(w)
			continue
		}
		if p.isLost(w, now) {
			p.clearProbeState(w)
			p.svc.eachShard(func(sh *shard) { sh.handleWorkerLost(w) })
			continue
		}
		if now-w.LastSeen.Load() >= int64(probeInterval) {
			p.probe(w)
		}
	}
}

// detectStall records a check and reports whether the previous one was too long ago. After such a
// stall, messages from workers may still be unread.
func (p *Qworkers_Presence) detectStall(now int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	last := p.lastCheck
	p.lastCheck = now
	return now-last >= presenceStallThreshold
}

// isLost reports whether w has timed out, missed maxProbeMisses probes, or deregistered. A
// deregistered worker gets one probe interval, because its last outcomes may arrive after the
// deregistration.
func (p *Qworkers_Presence) isLost(w *Qworkers_Worker, now int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if deregisteredAt, ok := p.deregistered[w]; ok && now-deregisteredAt >= int64(probeInterval) {
		return true
	}
	if now-max(w.LastSeen.Load(), p.listeningSince) >= Qworkers_Timeout {
		return true
	}
	return p.misses[w] >= maxProbeMisses && now-p.listeningSince >= Qworkers_Timeout
}

func (p *Qworkers_Presence) probe(w *Qworkers_Worker) {
	p.mu.Lock()
	p.probed[w.ID] = w
	p.mu.Unlock()
	subject := protocol.WorkerSubject(w.ID, protocol.VerbProbe)
	if err := p.svc.conn.PublishRequest(subject, p.svc.inbox+"."+replyKindProbe+"."+w.ID, nil); err != nil {
		p.svc.log.Debug("failed to probe worker", "worker", w.ID, "error", err)
	}
}

// HandleProbeReply records a worker's reply to a probe, or a miss.
func (p *Qworkers_Presence) HandleProbeReply(id string, m *nats.Msg) {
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
	w.LastSeen.Store(p.svc.clock(time.Now()))
}

// handleKeepalive records that a worker is alive.
func (p *Qworkers_Presence) handleKeepalive(m *nats.Msg) {
	w := p.svc.workers.Worker(m.Subject[len(protocol.SubjectKeepalive):])
	if w == nil {
		return
	}
	w.LastSeen.Store(p.svc.clock(time.Now()))
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.misses, w)
}

// markDeregistered records that w has left the registry. Its remaining deliveries soon end with a
// lost worker outcome.
func (p *Qworkers_Presence) markDeregistered(w *Qworkers_Worker) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.deregistered[w] = p.svc.clock(time.Now())
}

// deregisteredWorkers returns the recently deregistered workers and drops expired ones from the
// list.
func (p *Qworkers_Presence) deregisteredWorkers(now int64) []*Qworkers_Worker {
	p.mu.Lock()
	defer p.mu.Unlock()
	ws := make([]*Qworkers_Worker, 0, len(p.deregistered))
	for w, deregisteredAt := range p.deregistered {
		ws = append(ws, w)
		if w.InFlight.Load() == 0 && now-deregisteredAt > Qworkers_Timeout {
			delete(p.deregistered, w)
		}
	}
	return ws
}

// clearProbeState deletes w's probe state.
func (p *Qworkers_Presence) clearProbeState(w *Qworkers_Worker) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.misses, w)
	if p.probed[w.ID] == w {
		delete(p.probed, w.ID)
	}
}
