package routerate

import (
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

// Requester obtains permits for the queues of one shard. The shard calls Tick before each dispatch and Flush after it,
// without changing the clock in between.
type Requester struct {
	Clock *clock.Tick
	// Send sends a Demand to the Issuer of its key without waiting.
	Send func(d Demand)

	limits   map[string]*requestedLimit // by key
	active   []*line                    // the lines that the next Tick and Flush update
	alarms   clock.Alarms[*line]
	sequence uint64 // of the latest Demand
}

// Join makes q subject to the limit with the given key. The caller must then call Member.SetLimit with each change.
func (rq *Requester) Join(key string, limit protocol.RateLimit, q Queue) *Member {
	if rq.limits == nil {
		rq.limits = make(map[string]*requestedLimit)
	}
	if rq.limits[key] == nil {
		rq.limits[key] = &requestedLimit{requester: rq, key: key, roundTrip: initialRoundTrip}
	}
	m := &Member{limit: rq.limits[key], queue: q}
	m.limit.members++
	m.SetLimit(limit)
	return m
}

// Handle adds the permits of a Grant for the next Tick.
func (rq *Requester) Handle(g *Grant) {
	if l := rq.limits[g.Key]; l != nil && l.lines[g.Group] != nil {
		l.lines[g.Group].receive(g)
		l.lines[g.Group].activate()
	}
}

// Tick drops the expired permits, and schedules a waiting queue for each of the others.
func (rq *Requester) Tick() {
	for rq.alarms.Next() <= rq.Clock.Now {
		ln, _ := rq.alarms.TakeDue(rq.Clock.Now)
		ln.activate()
	}
	for _, ln := range rq.active {
		ln.stock.expire(rq.Clock.Now)
		ln.offerTurns()
	}
}

// Flush passes unused permits to the next queues, sends the demands that have changed, and deletes the idle lines. It
// reports whether the shard must dispatch again.
func (rq *Requester) Flush() (hasScheduled bool) {
	rq.active = slices.DeleteFunc(rq.active, func(ln *line) bool {
		hasScheduled = ln.offerTurns() || hasScheduled
		hasScheduled = ln.prune() || hasScheduled
		next := min(ln.updateDemand(), ln.stock.nextDeadline(), ln.nextSlotRelease())
		ln.isActive = len(ln.turns) > 0
		if next == clock.Never && !ln.isActive {
			rq.alarms.Remove(ln)
			delete(ln.lines, ln.group)
			ln.deleteIfUnused()
		} else {
			rq.alarms.Set(ln, next)
		}
		return !ln.isActive
	})
	return hasScheduled
}

// NextDeadline returns when Tick must run next.
func (rq *Requester) NextDeadline() int64 { return rq.alarms.Next() }

// Close withdraws all demands, so that the issuers waste no permits on a shard that has closed.
func (rq *Requester) Close() {
	for _, l := range rq.limits {
		for _, ln := range l.lines {
			ln.withdraw()
		}
	}
}
