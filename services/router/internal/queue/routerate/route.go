package routerate

import (
	"container/list"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/services/router/internal/queue/pace"
	"github.com/waybill-mq/waybill/services/router/internal/shard/clock"
)

const (
	initialRoundTrip = int64(20 * time.Millisecond)
	// latencyMargin covers batching and late timers. Lifetimes are multiples of it, so that they rarely change.
	latencyMargin = int64(10 * time.Millisecond)
	// demandInterval is the shortest time between two demands for a key.
	demandInterval = int64(2 * time.Millisecond)
)

// route is a shard's state for one key.
type route struct {
	requester *Requester
	key       string
	pace      pace.Pace
	members   int
	isActive  bool // listed in Requester.active

	line    list.List // each *Member that could deliver if it had a permit, in the order of their turns
	turns   []*Member // the members for which a permit is reserved
	stock   stock
	backlog int // of the queue that delivered last

	sent          Demand // the latest one
	expected      int    // the permits of sent that have not arrived
	firstSequence uint64 // of the first Demand with the current limit
	received      GrantID
	repliedAt     int64
	isThrottled   bool // see Grant.Throttled
	prunedAt      int64

	roundTrip        int64  // a moving average
	measuredSequence uint64 // only the reply to a later Demand updates roundTrip
}

func (r *route) now() int64 { return r.requester.Clock.Now }

func (r *route) activate() {
	if !r.isActive {
		r.isActive = true
		r.requester.active = append(r.requester.active, r)
	}
}

// supplyTime returns the time within which an issuer that has permits meets a demand.
func (r *route) supplyTime() int64 { return r.roundTrip*3/2 + latencyMargin }

// keepTime returns how long the shard keeps a permit that no queue can use.
func (r *route) keepTime() int64 { return r.supplyTime() + latencyMargin }

// lifetime returns Demand.Lifetime. A long period can afford more than keepTime, which protects against delays.
func (r *route) lifetime() int64 {
	rounded := (r.keepTime() + latencyMargin/2) / latencyMargin * latencyMargin
	return min(max(rounded, r.pace.Slack), maxLifetime)
}

// receive adds the permits of g, unless g may be a duplicate or belongs to another limit.
func (r *route) receive(g *Grant) {
	if g.Sequence < r.firstSequence || g.ID.compare(r.received) <= 0 {
		return
	}
	now := r.now()
	if g.Sequence > r.measuredSequence { // one pause of a router must not lengthen the lifetime by much
		r.roundTrip += (min(now-g.IssuedAfter, 2*r.keepTime(), maxLifetime) - r.roundTrip) / 8
		r.measuredSequence = r.requester.sequence
	}
	r.received, r.repliedAt, r.isThrottled = g.ID, now, g.Throttled
	r.expected = max(0, r.expected-g.Permits)
	r.stock.add(&receivedGrant{id: g.ID, expiresAt: g.IssuedAfter + g.Lifetime}, g.Permits, now+r.keepTime())
}

func memberOf(e *list.Element) *Member {
	m, _ := e.Value.(*Member)
	return m
}

// offerTurns ends the turns of the queues that the shard has dispatched, and reserves each free permit for the next
// queue in the line. It reports whether it scheduled a queue.
func (r *route) offerTurns() (hasScheduled bool) {
	r.turns = slices.DeleteFunc(r.turns, func(m *Member) bool {
		m.hasTurn = m.hasTurn && m.queue.IsScheduled()
		return !m.hasTurn
	})
	for len(r.turns) < len(r.stock.permits) && r.line.Len() > 0 {
		m := memberOf(r.line.Front())
		m.leaveLine()
		m.queue.Schedule()
		if m.queue.IsScheduled() {
			m.hasTurn, hasScheduled = true, true
			r.turns = append(r.turns, m)
		}
	}
	return hasScheduled
}

// pruneLine removes the queues that were paused or emptied while they waited.
func (r *route) pruneLine() {
	r.prunedAt = r.now()
	for e := r.line.Front(); e != nil; {
		m := memberOf(e)
		e = e.Next()
		if !m.queue.HasWork() {
			m.leaveLine()
		}
	}
}

// wanted returns the number of permits to demand: one for each waiting queue, and a reserve that hides the round trip.
// The reserve follows the recent deliveries, so it grows exponentially while permits are the bottleneck, and is zero for
// occasional deliveries.
func (r *route) wanted() int {
	recent := r.stock.countSpentSince(r.now() - r.supplyTime())
	reserve := max(0, min(recent-1, r.backlog-1))
	free := max(0, len(r.stock.permits)-len(r.turns))
	return min(max(0, r.line.Len()+reserve-free), maxWanted)
}

// updateDemand sends a Demand if the issuer needs one, and returns when it must run again.
func (r *route) updateDemand() int64 {
	now := r.now()
	if now >= r.prunedAt+resendInterval {
		r.pruneLine()
	}
	wanted := r.wanted()
	hasChanged := wanted > r.expected || 2*wanted < r.expected || len(r.stock.returns) > 0 || r.hasClaim() && r.sent.Limit != r.pace.Limit
	if hasChanged || wanted > 0 && now >= r.sent.SentAt+resendInterval {
		if earliest := r.sent.SentAt + demandInterval; r.hasClaim() && now < earliest {
			return earliest
		}
		r.send(wanted)
	}
	switch {
	case wanted == 0:
		return clock.Never
	case wanted > r.line.Len(): // the reserve shrinks with time
		return now + r.supplyTime()
	default:
		return r.sent.SentAt + resendInterval
	}
}

// hasClaim reports whether the issuer probably still holds the latest Demand.
func (r *route) hasClaim() bool { return r.sent.Sequence > 0 && r.now() < r.sent.SentAt+peerTimeout }

func (r *route) send(wanted int) {
	r.requester.sequence++
	r.sent = Demand{
		Key: r.key, Limit: r.pace.Limit, Sequence: r.requester.sequence, SentAt: r.now(), Wanted: wanted, Received: r.received,
		Queues: r.line.Len() + len(r.turns), Lifetime: r.lifetime(), Returns: r.stock.returns,
	}
	r.expected, r.stock.returns = wanted, nil
	r.requester.Send(r.sent)
}

// withdraw returns all permits and cancels the demand.
func (r *route) withdraw() {
	r.stock.expire(clock.Never)
	if r.expected > 0 || len(r.stock.returns) > 0 {
		r.send(0)
	}
}

// nextSlotRelease returns the future time until which the line expects a grant, or clock.Never; see Member.ExpectsPermit.
func (r *route) nextSlotRelease() int64 {
	if r.isThrottled || r.line.Len() == 0 {
		return clock.Never
	}
	if at := memberOf(r.line.Front()).waitingSince + r.keepTime(); at > r.now() {
		return at
	}
	return clock.Never
}
