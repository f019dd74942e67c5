package routerate

import (
	"encoding/json"
	"log/slog"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

const (
	// recordKeyPrefix, followed by the key of a limit, is the ledger key of its record.
	recordKeyPrefix = "route-rate/"
	// batchInterval spaces the grants of a high rate. It is below the slack of every pace, so it costs no throughput.
	batchInterval = int64(4 * time.Millisecond)
	// idleRetention is how long a limit without buckets keeps its record, so that occasional deliveries need no commit.
	idleRetention = int64(time.Minute)
	// leaseRetryInterval is how often a shard that cannot renew its lease checks whether it may grant again.
	leaseRetryInterval = int64(100 * time.Millisecond)
)

// Ledger is the part of ledger.Ledger that an Issuer uses.
type Ledger interface {
	stores.Metadata
	Epoch() uint64
	WorkerEpoch() uint64
}

// Issuer holds the limits whose keys hash to its shard.
type Issuer struct {
	Clock  *clock.Tick
	Log    *slog.Logger
	Ledger Ledger
	Lease  shardenv.Lease
	// Send sends a Grant without waiting.
	Send func(replyTo string, g Grant)

	limits     map[string]*issuedLimit
	alarms     clock.Alarms[*bucket]
	expiries   clock.Alarms[*issuedLimit] // each limit without buckets has one
	lastNumber uint64
	isStopped  bool
}

// Open restores the limits of the shard's previous owners.
func (is *Issuer) Open() {
	is.limits = make(map[string]*issuedLimit)
	now := is.Clock.Now
	for key, value := range stores.WithPrefix(is.Ledger, recordKeyPrefix) {
		var r record
		if err := json.Unmarshal(value, &r); err != nil {
			is.Log.Error("failed to read rate limit state", "route", key, "error", err)
			continue
		}
		l := r.restore(key, is.Ledger.Epoch(), now)
		is.limits[key] = l
		is.setExpiry(l)
		for _, b := range l.buckets {
			is.alarms.Set(b, now)
		}
	}
}

func (is *Issuer) setExpiry(l *issuedLimit) {
	is.expiries.Set(l, max(is.Clock.Now, l.floor.expiresAt())+idleRetention)
}

// IsValid reports whether an Issuer can handle d.
func (d *Demand) IsValid() bool {
	_, _, isLimited := d.Limit.Parse()
	return isLimited && d.Sequence > 0 && d.Lifetime > 0 && d.Lifetime <= maxLifetime
}

// Handle records a valid Demand for the next Tick. replyTo must be unique to its Requester.
func (is *Issuer) Handle(d *Demand, replyTo string) {
	l, now := is.limits[d.Key], is.Clock.Now
	if is.isStopped || d.Wanted == 0 && (l == nil || l.buckets[d.Group] == nil) {
		return
	}
	if l == nil {
		l = newIssuedLimit(d.Key, newMeter(d.Limit, d.Lifetime, now-peerTimeout))
		is.limits[d.Key] = l
	}
	b := l.bucketFor(d, now)
	if b == nil {
		is.Send(replyTo, Grant{
			ID: is.nextID(), Key: d.Key, Group: d.Group, Sequence: d.Sequence, IssuedAfter: d.SentAt, Throttled: true, Wait: idleRetention,
		})
		return
	}
	b.accept(d, replyTo, now)
	is.alarms.Set(b, max(now, b.nextBatchAt))
}

func (is *Issuer) nextID() GrantID {
	is.lastNumber++
	return GrantID{is.Ledger.WorkerEpoch(), is.lastNumber}
}

// Tick grants the permits that are due, and deletes idle buckets and limits.
func (is *Issuer) Tick() {
	now := is.Clock.Now
	for !is.isStopped && is.alarms.Next() <= now {
		b, _ := is.alarms.TakeDue(now)
		b.claims = slices.DeleteFunc(b.claims, func(c *claim) bool { return now >= c.receivedAt+peerTimeout })
		switch {
		case len(b.claims) > 0:
			is.alarms.Set(b, is.serve(b))
		case now < b.meter.expiresAt():
			b.claims, b.meter.charges = nil, nil
			is.alarms.Set(b, b.meter.expiresAt())
		default:
			delete(b.limit.buckets, b.group)
			delete(b.limit.waiting, b)
			is.setExpiry(b.limit)
		}
	}
	for !is.isStopped && is.expiries.Next() <= now {
		if l, _ := is.expiries.TakeDue(now); len(l.buckets) == 0 {
			delete(is.limits, l.key)
			is.store(l, nil, func() {})
		}
	}
}

// NextDeadline returns when Tick must run next.
func (is *Issuer) NextDeadline() int64 {
	if is.isStopped {
		return clock.Never
	}
	return min(is.alarms.Next(), is.expiries.Next())
}

// serve replies to the claims of b, and returns when it must run again.
func (is *Issuer) serve(b *bucket) int64 {
	now := is.Clock.Now
	if !is.Lease.HoldsLease() { // checked after the clock was read, so every grant is dated before the next owner's start
		return now + leaseRetryInterval
	}
	b.adjustMeter(now)
	if b.limit.recorded != b.meter.pace.Limit {
		is.awaitRecord(b)
		return now + peerTimeout
	}
	b.allot(now)
	for _, c := range b.claims {
		c.throttled = c.throttled || c.wanted > 0
		if c.needsReply() {
			is.Send(c.replyTo, b.grant(c, is.nextID(), now))
		}
	}
	if b.nextClaim() == nil {
		return now + peerTimeout
	}
	b.nextBatchAt = now + batchInterval
	return max(b.nextBatchAt, min(b.meter.nextPermitAt(), now+peerTimeout))
}

// awaitRecord serves b again after the next commit of its limit's record, which it stages if necessary.
func (is *Issuer) awaitRecord(b *bucket) {
	l, rate := b.limit, b.meter.pace.Limit
	resume := func() {
		for waiter := range l.waiting {
			is.alarms.Set(waiter, is.Clock.Now)
		}
		l.recorded, l.waiting = rate, nil
	}
	switch {
	case l.waiting != nil:
		l.waiting[b] = struct{}{}
	case is.store(l, &record{Limit: rate}, resume):
		l.waiting = map[*bucket]struct{}{b: {}}
	}
}

// store stages the record of l, or its deletion if r is nil. It reports whether that succeeded.
func (is *Issuer) store(l *issuedLimit, r *record, onCommit func()) bool {
	err := stores.PutJSON(is.Ledger, recordKeyPrefix+l.key, r, broker.OnCommit(onCommit))
	if err != nil {
		is.Log.Error("failed to persist rate limit state", "route", l.key, "error", err)
	}
	return err == nil
}

// Stop stages the unfinished intervals for the shard's next owner. The issuer grants no permit afterwards.
func (is *Issuer) Stop() {
	is.isStopped = true
	for _, l := range is.limits {
		if l.recorded != "" { // otherwise it has granted no permit
			is.store(l, l.stop(is.Ledger.Epoch(), is.Clock.Now), func() {})
		}
	}
}
