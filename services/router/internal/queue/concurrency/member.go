package concurrency

import (
	"container/list"
	"slices"
)

// minProbes is the number of groups for which a queue without running handlers may demand permits in one round trip. A
// queue with 100,000 ready groups would otherwise take a permit of each, and leave them unused for a long time.
const minProbes = 16

// Queue is the queue of a route in one execution.
type Queue interface {
	// Backlog returns an upper bound on the number of the group's ready messages.
	Backlog(group uint64) int
	// Schedule adds the queue to the shard's dispatch round, if it may have a message to deliver.
	Schedule()
	// IsScheduled reports whether the queue is about to deliver, if it can. It then keeps all of its turns.
	IsScheduled() bool
	// OnTurn is called when a waiting group has received a permit. It must schedule the queue.
	OnTurn(group uint64)
	// KeepsTurn reports whether a queue that is not scheduled waits only for something that the other queues of the group
	// would also need, such as a free worker.
	KeepsTurn(group uint64) bool
}

// Member connects one Queue to the permits of one limit. It has state only for the groups that run or wait. A nil Member
// stands for no limit, except in SetLimit.
type Member struct {
	limit   *heldLimit
	queue   Queue
	places  map[uint64]*place // by group
	turns   []*place          // those with hasTurn
	running int

	probes   int    // the places that have joined a line since the issuer last answered all of them
	probedIn uint64 // the number of the report with the latest one

	isProbing, isUnreviewed, hasLeft bool
}

// place is a Member's part of a line.
type place struct {
	member  *Member
	line    *line
	running int
	hasTurn bool

	element *list.Element // in line.waiting, or nil
	weight  int           // the number of permits that it waits for
	askedIn uint64        // the number of the report with its demand
}

// SetLimit sets the positive limit of all members with m's key.
func (m *Member) SetLimit(limit int) {
	if l := m.limit; l.limit != limit {
		l.limit, l.mustReport = limit, l.mustReport || len(l.lines) > 0
		l.markAllChanged()
	}
}

// Admit reports whether the queue has a permit for a delivery of the group. If not, the group starts to wait, unless too
// many of the queue's other groups have no answer yet. The queue is scheduled when either wait ends.
func (m *Member) Admit(group uint64) bool {
	if m == nil {
		return true
	}
	if p := m.places[group]; p != nil && (p.hasTurn || p.element != nil) {
		return p.hasTurn
	}
	l := m.limit
	if ln := l.lines[group]; (ln == nil || ln.spare() == 0) && !m.mayProbe() {
		return false
	}
	p := m.placeOf(group)
	ln := p.line
	// The demand doubles with each round trip, so one queue soon gets as many permits as its workers can use.
	p.weight = max(1, min(m.queue.Backlog(group), p.running+1))
	p.element, ln.wanted = ln.waiting.PushBack(p), ln.wanted+p.weight
	ln.offerTurns(p)
	if p.hasTurn {
		return true
	}
	if p.askedIn = ln.reportedIn; ln.reportedNeed < l.limit { // otherwise the shard has already demanded all permits
		p.askedIn, l.mustReport = l.sent+1, l.mustReport || l.session != Stamp{}
	}
	if p.askedIn > l.acked {
		m.probes, m.probedIn = m.probes+1, max(m.probedIn, p.askedIn)
	}
	return false
}

// mayProbe reports whether another group may start to wait. If not, the queue is scheduled after the issuer's reply.
func (m *Member) mayProbe() bool {
	if m.probedIn <= m.limit.acked {
		m.probes = 0
	}
	if m.probes < minProbes+m.running {
		return true
	}
	if !m.isProbing {
		m.isProbing, m.limit.probing = true, append(m.limit.probing, m)
	}
	return false
}

func (m *Member) placeOf(group uint64) *place {
	ln := m.limit.lineOf(group)
	if m.places == nil {
		m.places = make(map[uint64]*place)
	}
	if m.places[group] == nil {
		m.places[group] = &place{member: m, line: ln}
	}
	return m.places[group]
}

// Begin counts a running handler of the group, with the permit that Admit has reported. A handler that began under a
// previous owner of the shard or before the limit has no permit, and counts even if that exceeds the limit.
func (m *Member) Begin(group uint64) {
	if m == nil {
		return
	}
	p := m.placeOf(group)
	p.endTurn()
	p.line.begin()
	p.running++
	m.running++
}

// End reverses Begin.
func (m *Member) End(group uint64) {
	if m == nil || m.places[group] == nil || m.places[group].running == 0 {
		return
	}
	p := m.places[group]
	p.running--
	m.running--
	p.deleteIfIdle()
	p.line.end()
}

// Keep makes a handler's permit outlast its End, and even Leave, until the caller calls release once. It is for a handler
// that may still run although its delivery ends. The caller must call it just before End.
func (m *Member) Keep(group uint64) (release func()) {
	if m == nil {
		return func() {}
	}
	ln := m.limit.lineOf(group)
	ln.begin()
	return ln.end
}

// Review makes the next Flush end the turns that the queue cannot use. The shard calls it when it dispatches the queue.
func (m *Member) Review() {
	if m != nil && !m.isUnreviewed && len(m.turns) > 0 {
		m.isUnreviewed, m.limit.unreviewed = true, append(m.limit.unreviewed, m)
		m.limit.activate()
	}
}

func (m *Member) endUnusedTurns() {
	for _, p := range slices.Clone(m.turns) {
		if !m.queue.KeepsTurn(p.line.group) {
			p.endTurn()
			p.deleteIfIdle()
		}
	}
}

// IsWaiting reports whether the group waits for a permit.
func (m *Member) IsWaiting(group uint64) bool {
	return m != nil && m.places[group] != nil && m.places[group].element != nil
}

// IsProbing reports whether the group waits although the issuer has not answered its demand, so it may be below its limit.
func (m *Member) IsProbing(group uint64) bool {
	return m.IsWaiting(group) && m.places[group].askedIn > m.limit.acked
}

// IsIssuerUnavailable reports whether the queue waits although the limit may not be reached, because the issuer does not
// reply or lacks the snapshot of a shard.
func (m *Member) IsIssuerUnavailable() bool {
	if m == nil || m.limit.now() < m.limit.servedAt+peerTimeout {
		return false
	}
	for _, p := range m.places {
		if p.element != nil {
			return true
		}
	}
	return false
}

// Leave removes the member with its running handlers. It must not be used afterwards.
func (m *Member) Leave() {
	if m == nil {
		return
	}
	for _, p := range m.places {
		p.leaveLine()
		p.endTurn()
		for range p.running {
			p.line.end()
		}
	}
	m.places, m.hasLeft = nil, true
	m.limit.members--
	if m.limit.members == 0 {
		m.limit.activate()
	}
}

func (p *place) leaveLine() {
	if p.element != nil {
		p.line.waiting.Remove(p.element)
		p.element, p.line.wanted = nil, p.line.wanted-p.weight
		p.line.markChanged()
	}
}

func (p *place) beginTurn() {
	m := p.member
	p.hasTurn, m.turns = true, append(m.turns, p)
	p.line.turns++
	if m.limit.withTurns == nil {
		m.limit.withTurns = make(map[*Member]struct{})
	}
	m.limit.withTurns[m] = struct{}{}
	m.Review()
}

func (p *place) endTurn() {
	if !p.hasTurn {
		return
	}
	m := p.member
	p.hasTurn, m.turns = false, slices.DeleteFunc(m.turns, func(other *place) bool { return other == p })
	p.line.turns--
	p.line.markChanged()
	if len(m.turns) == 0 {
		delete(m.limit.withTurns, m)
	}
}

func (p *place) deleteIfIdle() {
	if m := p.member; p.running == 0 && !p.hasTurn && p.element == nil {
		delete(m.places, p.line.group)
		if len(m.places) == 0 {
			m.places = nil // a map keeps its largest size
		}
	}
}
