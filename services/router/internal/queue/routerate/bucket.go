package routerate

import (
	"cmp"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/services/router/internal/queue/pace"
)

// lifetimeHold is how long a bucket keeps a lifetime that no shard needs, because each reduction postpones permits.
const lifetimeHold = int64(time.Second)

// bucket divides the permits of one group among the shards that demand them.
type bucket struct {
	limit  *issuedLimit
	group  uint64
	meter  meter
	claims []*claim
	// round is the number of turns that each waiting execution has had; see claim.round.
	round float64

	lifetimeNeededAt int64
	nextBatchAt      int64
}

// claim is the issuer's state for one requester of a bucket.
type claim struct {
	replyTo    string // identifies the requester
	demand     Demand
	interval   int64 // of demand.Limit
	receivedAt int64
	confirmAt  int64   // a Demand that arrives from then on gets a reply even without permits
	inTransit  []Grant // grants with permits that the requester has not confirmed

	wanted         int  // permits that are not allotted yet
	allotted       int  // permits for the next Grant
	throttled      bool // for the next Grant
	knowsThrottled bool // the latest Grant had Throttled
	// round advances by 1 when the shard has received one permit for each of its waiting executions.
	round float64
}

// accept records a Demand, unless its requester has sent a later one.
func (b *bucket) accept(d *Demand, replyTo string, now int64) {
	for _, r := range d.Returns {
		b.meter.refund(r)
	}
	i := slices.IndexFunc(b.claims, func(c *claim) bool { return c.replyTo == replyTo })
	if i < 0 {
		i = len(b.claims)
		b.claims = append(b.claims, &claim{replyTo: replyTo, round: b.round})
	}
	c := b.claims[i]
	if d.Sequence <= c.demand.Sequence {
		return
	}
	if d.Limit != c.demand.Limit {
		c.interval = pace.New(d.Limit, 0).Interval
	}
	c.demand, c.receivedAt, c.wanted = *d, now, min(d.Wanted, maxWanted)
	c.round = max(c.round, b.round-1) // a shard without demand saves up at most one turn
	c.inTransit = slices.DeleteFunc(c.inTransit, func(g Grant) bool {
		return g.ID.compare(d.Received) <= 0 || g.IssuedAfter+g.Lifetime <= d.SentAt
	})
	for _, g := range c.inTransit {
		c.wanted -= g.Permits
	}
}

// adjustMeter applies the lowest rate and the longest lifetime of the claims, of which there must be one. Their limits
// differ only until a change has reached all shards.
func (b *bucket) adjustMeter(now int64) {
	strictest := slices.MaxFunc(b.claims, func(x, y *claim) int { return cmp.Compare(x.interval, y.interval) })
	if strictest.demand.Limit != b.meter.pace.Limit {
		b.meter.setLimit(strictest.demand.Limit, now)
	}
	farthest := slices.MaxFunc(b.claims, func(x, y *claim) int { return cmp.Compare(x.demand.Lifetime, y.demand.Lifetime) })
	needed := farthest.demand.Lifetime
	if needed < b.meter.lifetime && now < b.lifetimeNeededAt+lifetimeHold {
		return
	}
	b.lifetimeNeededAt = now
	if needed != b.meter.lifetime {
		b.meter.setLifetime(needed)
	}
}

// allot divides the available permits among the claims, in proportion to their waiting executions.
func (b *bucket) allot(now int64) {
	for range b.meter.available(now) {
		c := b.nextClaim()
		if c == nil {
			return
		}
		c.wanted--
		c.allotted++
		c.round = c.nextRound()
		b.round = max(b.round, c.round)
	}
}

// nextClaim returns the claim that receives the next permit, or nil.
func (b *bucket) nextClaim() (next *claim) {
	for _, c := range b.claims {
		if c.wanted > 0 && c.demand.Limit == b.meter.pace.Limit && (next == nil || c.nextRound() < next.nextRound()) {
			next = c
		}
	}
	return next
}

func (c *claim) nextRound() float64 { return c.round + 1/float64(max(1, c.demand.Queues)) }

// needsReply reports whether the requester must receive a Grant now. It delivers other groups once it knows that this one
// is throttled.
func (c *claim) needsReply() bool {
	return c.allotted > 0 || c.wanted > 0 && !c.knowsThrottled || c.demand.Wanted > 0 && c.receivedAt >= c.confirmAt
}

// grant charges the permits that are allotted to c, and returns their Grant.
func (b *bucket) grant(c *claim, id GrantID, now int64) Grant {
	g := Grant{
		ID: id, Key: b.limit.key, Group: b.group, Permits: c.allotted, Sequence: c.demand.Sequence, Throttled: c.throttled,
		IssuedAfter: c.demand.SentAt + now - c.receivedAt, Lifetime: b.meter.lifetime,
	}
	if g.Permits > 0 {
		b.meter.take(id, g.Permits, now)
		c.inTransit = append(c.inTransit, g)
	}
	if c.wanted > 0 {
		g.Wait = max(0, b.meter.nextPermitAt()-now)
	}
	c.allotted, c.throttled, c.knowsThrottled, c.confirmAt = 0, c.wanted > 0, g.Throttled, now+resendInterval/2
	return g
}
