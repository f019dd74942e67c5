package routerate

import (
	"container/list"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/queue/pace"
	"github.com/waybill-mq/waybill/services/router/internal/shard/clock"
)

// Queue is the queue of a route in one execution.
type Queue interface {
	// HasWork reports whether the queue has a deliverable message and a subscriber, and is not paused.
	HasWork() bool
	// HasFreeWorker reports whether a worker could receive a delivery now. If not, the shard must dispatch the queue
	// again once that changes.
	HasFreeWorker() bool
	// Backlog returns an upper bound on the number of the queue's ready messages.
	Backlog() int
	// Schedule adds the queue to the shard's dispatch round, if it may have a message to deliver.
	Schedule()
	// IsScheduled reports whether the queue is in the dispatch round.
	IsScheduled() bool
}

// Member connects one Queue to the permits of its route.
type Member struct {
	route        *route
	queue        Queue
	place        *list.Element // in route.line, or nil
	waitingSince int64
	hasTurn      bool
}

// Key returns the key of the member's limit.
func (m *Member) Key() string { return m.route.key }

// SetLimit sets the valid limit of all members with m's key. A change discards the permits of the previous limit.
func (m *Member) SetLimit(limit protocol.RateLimit) {
	if r := m.route; r.pace.Limit != limit {
		r.pace, r.firstSequence = pace.New(limit, 0), r.requester.sequence+1
		r.stock.expire(clock.Never)
		r.activate()
	}
}

// Admit reports whether the queue may start a delivery now. If only a permit is missing, the queue joins the line, and
// is scheduled when it has its turn.
func (m *Member) Admit() bool {
	r := m.route
	if permits := len(r.stock.permits); m.hasTurn && permits > 0 || permits > len(r.turns) && r.line.Len() == 0 {
		return true
	}
	if m.place == nil && m.queue.HasWork() && m.queue.HasFreeWorker() {
		m.place, m.waitingSince = r.line.PushBack(m), r.now()
		if m.hasTurn { // its permit has expired
			r.line.MoveToFront(m.place)
		}
		m.hasTurn = false
		r.activate()
	}
	return false
}

// Spend uses a permit for the delivery that Admit has just allowed.
func (m *Member) Spend() {
	r := m.route
	r.stock.spend(r.now())
	m.hasTurn, r.backlog = false, m.queue.Backlog()
	r.activate()
}

// Refund takes back the permit of a delivery that began at the given time but started no handler.
func (m *Member) Refund(started int64) {
	r := m.route
	r.stock.refund(started, r.now()+r.keepTime())
	r.activate()
}

// IsWaiting reports whether the queue needs only a permit to deliver.
func (m *Member) IsWaiting() bool { return m.place != nil }

// IsIssuerUnavailable reports whether the queue waits for an issuer that has stopped replying.
func (m *Member) IsIssuerUnavailable() bool {
	return m.IsWaiting() && m.route.now() >= max(m.waitingSince, m.route.repliedAt)+peerTimeout
}

// ExpectsPermit reports whether the queue probably waits for at most one round trip. It should then keep the worker's slot
// that it has reserved. Otherwise, the shard that is nearest to the issuer would win every slot of a busy worker, and a
// slot and a permit could pass from queue to queue without ever meeting.
func (m *Member) ExpectsPermit() bool {
	return m.IsWaiting() && (len(m.route.stock.permits) > 0 || m.route.nextSlotRelease() != clock.Never)
}

// Leave removes the member, which must not be used afterwards.
func (m *Member) Leave() {
	m.leaveLine()
	m.hasTurn = false
	m.route.members--
	m.route.activate()
}

func (m *Member) leaveLine() {
	if m.place != nil {
		m.route.line.Remove(m.place)
		m.place = nil
	}
}
