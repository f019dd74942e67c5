package routerate

import (
	"container/list"
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

// maxProbes limits the groups of one queue that wait for a first reply of the issuer.
const maxProbes = 256

// Queue is the queue of a route in one execution.
type Queue interface {
	// HasWork reports whether the queue has a subscriber and a message that needs a permit of the group, and is not paused.
	HasWork(group uint64) bool
	// HasFreeWorker reports whether a worker could receive a delivery now. If not, the shard must dispatch the queue
	// again once that changes.
	HasFreeWorker() bool
	// Backlog returns an upper bound on the number of the group's ready messages.
	Backlog(group uint64) int
	// Schedule adds the queue to the shard's dispatch round, if it may have a message to deliver. It is called at least
	// whenever the group stops waiting.
	Schedule(group uint64)
	// IsScheduled reports whether the queue is about to deliver, if it can.
	IsScheduled() bool
}

// Member connects one Queue to the permits of one limit. It has state only for the groups that wait. A nil Member stands
// for no limit, except in Admit and SetLimit.
type Member struct {
	limit  *requestedLimit
	queue  Queue
	places map[uint64]*place // by group

	// A queue must not demand a permit for each of many groups when it has a worker for only one. It may have one probe,
	// plus one for each recent answer, so their number grows exponentially while the round trip is the bottleneck.
	probes  []*place // the places that were added last; those that are answered are removed lazily
	answers []int64  // the times of recent deliveries, and of the replies that a group is throttled
}

// place is the position of a Member in a line, until its turn has ended.
type place struct {
	member       *Member
	line         *line
	element      *list.Element // in line.places, or nil
	waitingSince int64
	hasTurn      bool
}

// SetLimit sets the valid limit of all members with m's key. A change discards the permits of the previous limit.
func (m *Member) SetLimit(limit protocol.RateLimit) { m.limit.set(limit) }

// Admit reports whether the queue may start a delivery of the group now. If only a permit is missing, the group starts to
// wait, unless too many others have no answer yet. The queue is scheduled when either wait ends.
func (m *Member) Admit(group uint64) bool {
	p := m.places[group]
	hadTurn := p != nil && p.hasTurn
	if ln := m.limit.lines[group]; ln != nil && ln.hasPermit(hadTurn) {
		return true
	}
	if m.IsWaiting(group) || !m.mayProbe() || !m.queue.HasWork(group) || !m.queue.HasFreeWorker() {
		return false
	}
	if p != nil {
		p.remove()
	}
	ln := m.limit.lineOf(group)
	p = &place{member: m, line: ln, waitingSince: ln.now()}
	p.element = ln.places.PushBack(p)
	if hadTurn { // its permit has expired
		ln.places.MoveToFront(p.element)
	}
	if m.places == nil {
		m.places = make(map[uint64]*place)
	}
	m.places[group], m.probes = p, append(m.probes, p)
	ln.activate()
	return false
}

func (m *Member) mayProbe() bool {
	m.probes = slices.DeleteFunc(m.probes, func(p *place) bool {
		if p.element != nil && p.line.isThrottled {
			m.countAnswer()
			return true
		}
		return p.element == nil
	})
	expired, _ := slices.BinarySearch(m.answers, m.limit.now()-m.limit.supplyTime())
	m.answers = m.answers[expired:]
	return len(m.probes) <= len(m.answers)
}

func (m *Member) countAnswer() {
	if m.answers = append(m.answers, m.limit.now()); len(m.answers) >= maxProbes {
		m.answers = m.answers[1:]
	}
}

// Spend uses a permit for the delivery that Admit has just allowed.
func (m *Member) Spend(group uint64) {
	if m == nil {
		return
	}
	if p := m.places[group]; p != nil {
		p.remove()
	}
	ln := m.limit.lines[group]
	ln.stock.spend(ln.now())
	ln.backlog = m.queue.Backlog(group)
	ln.activate()
	m.countAnswer()
}

// Refund takes back the permit of a delivery that began at the given time but started no handler.
func (m *Member) Refund(group uint64, started int64) {
	if m == nil {
		return
	}
	if ln := m.limit.lines[group]; ln != nil {
		ln.stock.refund(started, ln.now()+ln.keepTime())
		ln.activate()
	}
}

// IsWaiting reports whether the group needs only a permit to deliver.
func (m *Member) IsWaiting(group uint64) bool {
	return m != nil && m.places[group] != nil && m.places[group].element != nil
}

// IsProbing reports whether the group waits although the issuer has not reported that it is throttled.
func (m *Member) IsProbing(group uint64) bool {
	return m.IsWaiting(group) && !m.places[group].line.isThrottled
}

// IsIssuerUnavailable reports whether the queue waits for an issuer that has stopped replying.
func (m *Member) IsIssuerUnavailable() bool {
	if m == nil {
		return false
	}
	for _, p := range m.places { // any group will do, because all have the same issuer
		if p.element != nil {
			return m.limit.now() >= max(p.waitingSince, m.limit.repliedAt, p.line.sleepsUntil)+peerTimeout
		}
	}
	return false
}

// ExpectsPermit reports whether the queue probably waits for at most one round trip. It should then keep the worker's slot
// that it has reserved. Otherwise, the shard that is nearest to the issuer would win every slot of a busy worker, and a
// slot and a permit could pass from queue to queue without ever meeting.
func (m *Member) ExpectsPermit() bool {
	return m != nil && slices.ContainsFunc(m.probes, func(p *place) bool {
		return p.element != nil && (len(p.line.stock.permits) > 0 || p.line.nextSlotRelease() != clock.Never)
	})
}

// Leave removes the member, which must not be used afterwards.
func (m *Member) Leave() {
	if m == nil {
		return
	}
	for _, p := range m.places {
		p.remove()
		p.line.activate()
	}
	m.limit.members--
	m.limit.deleteIfUnused()
}

func (p *place) leaveLine() {
	if p.element != nil {
		p.line.places.Remove(p.element)
		p.element = nil
	}
}

// remove ends the wait or the turn of p. It may be called again.
func (p *place) remove() {
	p.leaveLine()
	p.hasTurn = false
	if m := p.member; m.places[p.line.group] == p {
		delete(m.places, p.line.group)
		if len(m.places) == 0 && len(m.probes) > 1 { // the map may have grown
			m.places = nil
		}
	}
}

func (p *place) schedule() { p.member.queue.Schedule(p.line.group) }
