package routerate

import (
	"container/list"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

// demandInterval is the shortest time between two demands for a group.
const demandInterval = int64(2 * time.Millisecond)

// line is a shard's state for one group of a limit, in which its queues wait for their turns.
type line struct {
	*requestedLimit

	group    uint64
	isActive bool // listed in Requester.active

	places  list.List // each *place that could deliver if it had a permit, in the order of their turns
	turns   []*place  // the places for which a permit is reserved
	stock   stock
	backlog int // of the queue that delivered last

	sent          Demand // the latest one
	expected      int    // the permits of sent that have not arrived
	firstSequence uint64 // of the line's first Demand with the current limit
	sleepsUntil   int64  // an unmet Demand is not repeated earlier
	received      GrantID
	isThrottled   bool // see Grant.Throttled
	prunedAt      int64
}

func (ln *line) activate() {
	if !ln.isActive {
		ln.isActive = true
		ln.requester.active = append(ln.requester.active, ln)
	}
}

func (ln *line) hasPermit(hasTurn bool) bool {
	permits := len(ln.stock.permits)
	return hasTurn && permits > 0 || permits > len(ln.turns) && ln.places.Len() == 0
}

// receive adds the permits of g, unless g may be a duplicate or belongs to another limit.
func (ln *line) receive(g *Grant) {
	if g.Sequence < ln.firstSequence || g.ID.compare(ln.received) <= 0 {
		return
	}
	now := ln.now()
	ln.observe(g)
	if g.Throttled && !ln.isThrottled { // the queues may now probe their next groups
		for e := ln.places.Front(); e != nil; e = e.Next() {
			placeOf(e).schedule()
		}
	}
	ln.received, ln.isThrottled = g.ID, g.Throttled
	ln.sleepsUntil = now + min(g.Wait-resendInterval, int64(len(ln.lines))*resendSpacing)
	ln.expected = max(0, ln.expected-g.Permits)
	ln.stock.add(&receivedGrant{id: g.ID, expiresAt: g.IssuedAfter + g.Lifetime}, g.Permits, now+ln.keepTime())
}

func placeOf(e *list.Element) *place {
	p, _ := e.Value.(*place)
	return p
}

// offerTurns ends the turns of the queues that the shard has dispatched, and reserves each free permit for the next
// queue in the line. It reports whether it scheduled a queue.
func (ln *line) offerTurns() (hasScheduled bool) {
	ln.turns = slices.DeleteFunc(ln.turns, func(p *place) bool {
		if !p.member.queue.IsScheduled() {
			p.remove()
		}
		return !p.hasTurn
	})
	for len(ln.turns) < len(ln.stock.permits) && ln.places.Len() > 0 {
		p := placeOf(ln.places.Front())
		p.leaveLine()
		p.schedule()
		if !p.member.queue.IsScheduled() {
			p.remove()
			continue
		}
		p.hasTurn, hasScheduled = true, true
		ln.turns = append(ln.turns, p)
	}
	return hasScheduled
}

// prune removes the queues that were paused or emptied while they waited. It reports whether it scheduled a queue.
func (ln *line) prune() (hasScheduled bool) {
	if ln.now() < ln.prunedAt+resendInterval {
		return false
	}
	ln.prunedAt = ln.now()
	for e := ln.places.Front(); e != nil; {
		p := placeOf(e)
		e = e.Next()
		if !p.member.queue.HasWork(ln.group) {
			p.remove()
			p.schedule()
			hasScheduled = hasScheduled || p.member.queue.IsScheduled()
		}
	}
	return hasScheduled
}

// wanted returns the number of permits to demand: one for each waiting queue, and a reserve that hides the round trip.
// The reserve follows the recent deliveries, so it grows exponentially while permits are the bottleneck, and is zero for
// occasional deliveries.
func (ln *line) wanted() int {
	recent := ln.stock.countSpentSince(ln.now() - ln.supplyTime())
	reserve := max(0, min(recent-1, ln.backlog-1))
	free := max(0, len(ln.stock.permits)-len(ln.turns))
	return min(max(0, ln.places.Len()+reserve-free), maxWanted)
}

// updateDemand sends a Demand if the issuer needs one, and returns when it must run again.
func (ln *line) updateDemand() int64 {
	now, wanted := ln.now(), ln.wanted()
	hasNewLimit := ln.sent.Limit != ln.pace.Limit && (wanted > 0 || ln.hasClaim())
	if wanted > ln.expected || 2*wanted < ln.expected || len(ln.stock.returns) > 0 || hasNewLimit || wanted > 0 && now >= ln.resendAt() {
		if earliest := ln.sent.SentAt + demandInterval; ln.hasClaim() && now < earliest {
			return earliest
		}
		ln.send(wanted)
	}
	switch {
	case wanted > ln.places.Len(): // the reserve shrinks with time
		return now + ln.supplyTime()
	case wanted > 0:
		return ln.resendAt()
	case ln.hasClaim(): // the line stays, because a grant may be in transit
		return ln.sent.SentAt + peerTimeout
	default:
		return clock.Never
	}
}

func (ln *line) resendAt() int64 { return max(ln.sent.SentAt+resendInterval, ln.sleepsUntil) }

// hasClaim reports whether the issuer probably still holds the latest Demand.
func (ln *line) hasClaim() bool { return ln.sent.Sequence > 0 && ln.now() < ln.sent.SentAt+peerTimeout }

func (ln *line) send(wanted int) {
	ln.requester.sequence++
	ln.sent = Demand{
		Key: ln.key, Group: ln.group, Limit: ln.pace.Limit, Sequence: ln.requester.sequence, SentAt: ln.now(), Wanted: wanted,
		Received: ln.received, Queues: ln.places.Len() + len(ln.turns), Lifetime: ln.lifetime(), Returns: ln.stock.returns,
	}
	ln.expected, ln.stock.returns, ln.sleepsUntil = wanted, nil, min(ln.sleepsUntil, ln.now())
	ln.requester.Send(ln.sent)
}

// withdraw returns all permits and cancels the demand.
func (ln *line) withdraw() {
	ln.stock.expire(clock.Never)
	if ln.expected > 0 && ln.hasClaim() || len(ln.stock.returns) > 0 {
		ln.send(0)
	}
}

// nextSlotRelease returns the future time until which the line expects a grant, or clock.Never; see Member.ExpectsPermit.
func (ln *line) nextSlotRelease() int64 {
	if ln.isThrottled || ln.places.Len() == 0 {
		return clock.Never
	}
	if at := placeOf(ln.places.Front()).waitingSince + ln.keepTime(); at > ln.now() {
		return at
	}
	return clock.Never
}
