package workers

import (
	"cmp"
	"context"
	"maps"
	"slices"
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
	maxProbeMisses         = 3           // consecutive "no responders" replies
	presenceStallThreshold = Timeout / 3 // a longer gap between checks means this process was stalled
	// maxRoutineProbes limits the probes per check of workers whose keepalives are on time.
	maxRoutineProbes = 16
	// maxSilenceBeforeMiss separates a crashed worker from one whose NATS node hangs. The latter is silent for 3 s
	// before the other nodes drop its subscriptions, and can need 10 s to move to another node.
	maxSilenceBeforeMiss = int64(2 * time.Second)
	// If minCrowd workers are disconnected, or have reconnected within crowdWindow, a node or a load balancer has
	// probably closed their connections.
	minCrowd    = 3
	crowdWindow = int64(5 * time.Second)
)

// Presence detects workers that are lost while they have deliveries in flight. Keepalives, outcomes and probe replies
// show that a worker is alive. A worker is lost after its liveness timeout, which liveness.Patience extends. It is lost
// sooner if probes find it disconnected while the mesh and the other workers are stable.
type Presence struct {
	opts      *Options
	conn      probeConn
	cache     *Cache
	patience  liveness.Patience
	lastReset atomic.Int64

	// Only checkWorkers uses the following fields.
	lastCheck      int64
	peers          int
	peersChangedAt int64

	mu           sync.Mutex
	probes       map[string]*probeState // by worker id; includes deregistered workers
	reconnected  map[*Worker]int64      // time of a reconnect within crowdWindow
	deregistered map[*Worker]int64      // time of deregistration
}

// probeConn is the part of nats.Conn that Presence uses.
type probeConn interface {
	liveness.Conn
	IsConnected() bool
	PublishRequest(subject, reply string, data []byte) error
}

// probeState describes the probes of a worker since its last keepalive or probe reply.
type probeState struct {
	worker       *Worker
	sent, misses int
	isExcused    bool // the mesh may have caused the misses
}

func newPresence(o *Options, cache *Cache) *Presence {
	return &Presence{
		opts: o, conn: o.Conn, cache: cache,
		probes: make(map[string]*probeState), reconnected: make(map[*Worker]int64), deregistered: make(map[*Worker]int64),
	}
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

// checkWorkers probes silent workers that have in-flight deliveries, and reports lost workers to the shards.
func (p *Presence) checkWorkers(ctx context.Context) {
	p.observeMesh()
	if !p.conn.IsConnected() {
		return
	}
	registered := p.cache.All()
	doubtful, routine := p.selectWorkers(registered)
	for _, w := range slices.Concat(doubtful, routine, p.sampleIdle(registered, doubtful)) {
		p.probe(w)
	}
	if len(doubtful) == 0 {
		return
	}
	p.patience.CatchUp(ctx, p.conn) // also receives the "no responders" replies to these probes
	p.observeMesh()
	for _, w := range p.takeLost(doubtful) {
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
	if peers := p.opts.Mesh.Peers(); peers != p.peers {
		p.peers, p.peersChangedAt = peers, now
	}
}

// selectWorkers returns the workers with in-flight deliveries that may be lost, and up to maxRoutineProbes others that
// have been silent longest.
func (p *Presence) selectWorkers(registered []*Worker) (doubtful, routine []*Worker) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now, overdue := p.opts.Clock.Now(), 0
	maps.DeleteFunc(p.probes, func(_ string, s *probeState) bool { return s.worker.InFlight.Load() == 0 })
	maps.DeleteFunc(p.reconnected, func(_ *Worker, at int64) bool { return now-at > crowdWindow })
	for w, at := range p.deregistered {
		if w.InFlight.Load() > 0 {
			doubtful = append(doubtful, w)
		} else if now-at > Timeout {
			delete(p.deregistered, w)
		}
	}
	for _, w := range registered {
		silence := time.Duration(now - w.LastSeen.Load())
		isOverdue := liveness.IsOverdue(silence, time.Duration(w.LivenessTimeout()))
		w.isOverdue.Store(isOverdue)
		if isOverdue {
			overdue++
		}
		switch state := p.probes[w.ID]; {
		case w.InFlight.Load() == 0:
			w.idleAt = now
		case isOverdue, state != nil && state.misses > 0:
			doubtful = append(doubtful, w)
		case silence >= probeInterval/2:
			routine = append(routine, w)
		}
	}
	p.patience.ObserveFleet(overdue, len(registered))
	slices.SortFunc(routine, func(a, b *Worker) int { return cmp.Compare(a.LastSeen.Load(), b.LastSeen.Load()) })
	return doubtful, routine[:min(len(routine), maxRoutineProbes)]
}

// sampleIdle returns some idle workers if a doubtful one is disconnected. Their probes show whether it is part of a crowd.
func (p *Presence) sampleIdle(registered, doubtful []*Worker) (idle []*Worker) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !slices.ContainsFunc(doubtful, func(w *Worker) bool { s := p.probes[w.ID]; return s != nil && s.misses > 0 && !s.isExcused }) {
		return nil
	}
	for _, w := range registered {
		hasFailedEarlier := w.isOverdue.Load() || w.lostAt > w.LastSeen.Load()
		if len(idle) < maxRoutineProbes && w.InFlight.Load() == 0 && !hasFailedEarlier {
			idle = append(idle, w)
		}
	}
	return idle
}

// takeLost returns the lost workers among doubtful, and deletes their probe state.
func (p *Presence) takeLost(doubtful []*Worker) (lost []*Worker) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.excuseCrowdLocked()
	for _, w := range doubtful {
		if p.isLostLocked(w) {
			delete(p.probes, w.ID)
			w.lostAt = p.opts.Clock.Now()
			lost = append(lost, w)
		}
	}
	return lost
}

// excuseCrowdLocked gives the disconnected workers their full timeout if they are part of a crowd.
func (p *Presence) excuseCrowdLocked() {
	var missing []*probeState
	for _, state := range p.probes {
		if state.misses > 0 {
			missing = append(missing, state)
			delete(p.reconnected, state.worker) // counts each worker once
		}
	}
	if len(missing)+len(p.reconnected) >= minCrowd {
		for _, state := range missing {
			state.isExcused = true
		}
	}
}

func (p *Presence) isLostLocked(w *Worker) bool {
	now, state := p.opts.Clock.Now(), p.probes[w.ID]
	if at, ok := p.deregistered[w]; ok {
		return now-at >= int64(probeInterval) // its last outcomes may arrive after the deregistration
	}
	switch {
	case state == nil || state.sent < 2:
		return false // its deliveries may have just been sent, and NATS may be about to return them
	case p.patience.HasTimedOut(time.Duration(now-w.LastSeen.Load()), time.Duration(w.LivenessTimeout())):
		return true
	case w.liveness.Load() != 0:
		return false // NATS disconnects a blocked process, so misses prove nothing
	}
	return state.misses >= maxProbeMisses && !state.isExcused &&
		now-p.peersChangedAt >= Timeout && p.patience.IsStableFor(clientwire.KeepaliveTimeout)
}

func (p *Presence) probe(w *Worker) {
	p.mu.Lock()
	if state := p.probes[w.ID]; state == nil || state.worker != w {
		p.probes[w.ID] = &probeState{worker: w}
	}
	p.probes[w.ID].sent++
	p.mu.Unlock()
	subject := clientwire.WorkerSubject(w.ID, clientwire.VerbProbe)
	if err := p.conn.PublishRequest(subject, p.opts.Inbox.Subject(Reply{Worker: w.ID}), nil); err != nil {
		p.opts.Log.Debug("failed to probe worker", "worker", w.ID, "error", err)
	}
}

// HandleProbeReply records a worker's reply to a probe, or a miss.
func (p *Presence) HandleProbeReply(id string, m *nats.Msg) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch state := p.probes[id]; {
	case state == nil:
	case m.Header.Get(protocol.HeaderStatus) != "":
		state.misses++
		if w := state.worker; state.misses == 1 {
			state.isExcused = p.opts.Clock.Now()-max(w.LastSeen.Load(), w.idleAt) > maxSilenceBeforeMiss
		}
	default:
		state.worker.LastSeen.Store(p.opts.Clock.Now())
		delete(p.probes, id)
	}
}

// handleKeepalive records that a worker is alive.
func (p *Presence) handleKeepalive(k liveness.Keepalive) {
	w, now := p.cache.Worker(k.Worker), p.opts.Clock.Now()
	if w == nil {
		return
	}
	w.LastSeen.Store(now)
	p.mu.Lock()
	delete(p.probes, w.ID)
	hasReconnected := k.Reconnects > w.reconnects.Load() // a relayed keepalive can arrive after a newer one
	if hasReconnected {
		w.reconnects.Store(k.Reconnects)
		p.reconnected[w] = now
	}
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
