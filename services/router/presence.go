package router

import (
	"context"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// presenceMonitor detects workers that are lost while they have deliveries in flight. Keepalives,
// outcomes and probe replies show that a worker is alive. Only silent workers with in-flight
// deliveries are probed.
type presenceMonitor struct {
	svc *Service

	mu             sync.Mutex
	listeningSince int64 // silence before this time is ignored, because the router was not listening
	lastCheck      int64
	misses         map[*worker]int
	probed         map[string]*worker // by id; includes deregistered workers
	deregistered   map[*worker]int64  // time of deregistration
}

const (
	probeInterval          = time.Second
	maxProbeMisses         = 2                                // consecutive "no responders" replies
	workerTimeout          = int64(protocol.KeepaliveTimeout) // maximum silence
	presenceStallThreshold = workerTimeout / 3                // a longer gap between checks means this process was stalled
)

func newPresenceMonitor(s *Service) *presenceMonitor {
	return &presenceMonitor{
		svc: s, misses: make(map[*worker]int), probed: make(map[string]*worker), deregistered: make(map[*worker]int64),
	}
}

// run checks the workers periodically until ctx ends.
func (p *presenceMonitor) run(ctx context.Context) {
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
func (p *presenceMonitor) resetTimeouts() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.listeningSince = p.svc.clock(time.Now())
	clear(p.misses)
}

// lastReset returns when the router last started or resumed listening to workers.
func (p *presenceMonitor) lastReset() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.listeningSince
}

// checkWorkers probes silent workers that have in-flight deliveries, and reports lost workers to
// the shards.
func (p *presenceMonitor) checkWorkers(now int64) {
	if !p.svc.conn.IsConnected() {
		return
	}
	if p.detectStall(now) {
		p.resetTimeouts()
	}
	for _, w := range append(p.svc.workers.all(), p.deregisteredWorkers(now)...) {
		if w.inFlight.Load() == 0 {
			p.clearProbeState(w)
			continue
		}
		if p.isLost(w, now) {
			p.clearProbeState(w)
			p.svc.eachShard(func(sh *shard) { sh.handleWorkerLost(w) })
			continue
		}
		if now-w.lastSeen.Load() >= int64(probeInterval) {
			p.probe(w)
		}
	}
}

// detectStall records a check and reports whether the previous one was too long ago. After such a
// stall, messages from workers may still be unread.
func (p *presenceMonitor) detectStall(now int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	last := p.lastCheck
	p.lastCheck = now
	return now-last >= presenceStallThreshold
}

// isLost reports whether w has timed out, missed maxProbeMisses probes, or deregistered. A
// deregistered worker gets one probe interval, because its last outcomes may arrive after the
// deregistration.
func (p *presenceMonitor) isLost(w *worker, now int64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if deregisteredAt, ok := p.deregistered[w]; ok && now-deregisteredAt >= int64(probeInterval) {
		return true
	}
	if now-max(w.lastSeen.Load(), p.listeningSince) >= workerTimeout {
		return true
	}
	return p.misses[w] >= maxProbeMisses && now-p.listeningSince >= workerTimeout
}

func (p *presenceMonitor) probe(w *worker) {
	p.mu.Lock()
	p.probed[w.id] = w
	p.mu.Unlock()
	subject := protocol.WorkerSubject(w.id, protocol.VerbProbe)
	if err := p.svc.conn.PublishRequest(subject, p.svc.inbox+"."+replyKindProbe+"."+w.id, nil); err != nil {
		p.svc.log.Debug("failed to probe worker", "worker", w.id, "error", err)
	}
}

// handleProbeReply records a worker's reply to a probe, or a miss.
func (p *presenceMonitor) handleProbeReply(id string, m *nats.Msg) {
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
	w.lastSeen.Store(p.svc.clock(time.Now()))
}

// handleKeepalive records that a worker is alive.
func (p *presenceMonitor) handleKeepalive(m *nats.Msg) {
	w := p.svc.workers.worker(m.Subject[len(protocol.SubjectKeepalive):])
	if w == nil {
		return
	}
	w.lastSeen.Store(p.svc.clock(time.Now()))
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.misses, w)
}

// markDeregistered records that w has left the registry. Its remaining deliveries soon end with a
// lost worker outcome.
func (p *presenceMonitor) markDeregistered(w *worker) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.deregistered[w] = p.svc.clock(time.Now())
}

// deregisteredWorkers returns the recently deregistered workers and drops expired ones from the
// list.
func (p *presenceMonitor) deregisteredWorkers(now int64) []*worker {
	p.mu.Lock()
	defer p.mu.Unlock()
	ws := make([]*worker, 0, len(p.deregistered))
	for w, deregisteredAt := range p.deregistered {
		ws = append(ws, w)
		if w.inFlight.Load() == 0 && now-deregisteredAt > workerTimeout {
			delete(p.deregistered, w)
		}
	}
	return ws
}

// clearProbeState deletes w's probe state.
func (p *presenceMonitor) clearProbeState(w *worker) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.misses, w)
	if p.probed[w.id] == w {
		delete(p.probed, w.id)
	}
}
