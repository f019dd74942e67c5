package routerate

import (
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/shard/clock"
)

// Requester obtains permits for the queues of one shard. The shard calls Tick before each dispatch and Flush after it,
// without changing the clock in between.
type Requester struct {
	Clock *clock.Tick
	// Send sends a Demand to the Issuer of its key without waiting.
	Send func(d Demand)

	routes   map[string]*route // by key; each has a Member
	active   []*route          // the routes that the next Tick and Flush update
	alarms   clock.Alarms[*route]
	sequence uint64 // of the latest Demand
}

// Join makes q subject to the limit with the given key. The caller must then call Member.SetLimit with each change.
func (rq *Requester) Join(key string, limit protocol.RateLimit, q Queue) *Member {
	if rq.routes == nil {
		rq.routes = make(map[string]*route)
	}
	if rq.routes[key] == nil {
		rq.routes[key] = &route{requester: rq, key: key, roundTrip: initialRoundTrip}
	}
	m := &Member{route: rq.routes[key], queue: q}
	m.route.members++
	m.SetLimit(limit)
	return m
}

// Handle adds the permits of a Grant for the next Tick.
func (rq *Requester) Handle(g *Grant) {
	if r := rq.routes[g.Key]; r != nil {
		r.receive(g)
		r.activate()
	}
}

// Tick drops the expired permits, and schedules a waiting queue for each of the others.
func (rq *Requester) Tick() {
	for rq.alarms.Next() <= rq.Clock.Now {
		r, _ := rq.alarms.TakeDue(rq.Clock.Now)
		r.activate()
	}
	for _, r := range rq.active {
		r.stock.expire(rq.Clock.Now)
		r.offerTurns()
	}
}

// Flush passes unused permits to the next queues, and sends the demands that have changed. It reports whether the shard
// must dispatch again.
func (rq *Requester) Flush() (hasScheduled bool) {
	rq.active = slices.DeleteFunc(rq.active, func(r *route) bool {
		if r.members == 0 {
			r.withdraw()
			delete(rq.routes, r.key)
			rq.alarms.Remove(r)
			return true
		}
		hasScheduled = r.offerTurns() || hasScheduled
		rq.alarms.Set(r, min(r.updateDemand(), r.stock.nextDeadline(), r.nextSlotRelease()))
		r.isActive = len(r.turns) > 0
		return !r.isActive
	})
	return hasScheduled
}

// NextDeadline returns when Tick must run next.
func (rq *Requester) NextDeadline() int64 { return rq.alarms.Next() }

// Close withdraws all demands, so that the issuers waste no permits on a shard that has closed.
func (rq *Requester) Close() {
	for _, r := range rq.routes {
		r.withdraw()
	}
}
