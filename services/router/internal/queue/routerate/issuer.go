package routerate

import (
	"encoding/json"
	"log/slog"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/shard/clock"
	"github.com/waybill-mq/waybill/services/router/internal/shard/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

const (
	// recordKeyPrefix, followed by the key of a bucket, is the ledger key of its record.
	recordKeyPrefix = "route-rate/"
	// batchInterval spaces the grants of a high rate. It is below the slack of every pace, so it costs no throughput.
	batchInterval = int64(4 * time.Millisecond)
	// idleRetention is how long a bucket is kept after its intervals have ended. It must exceed maxLifetime.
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

// record is the stored form of a bucket. It is committed before the first permit of a limit, so a new owner of the shard
// delays only the buckets that were in use.
type record struct {
	Limit protocol.RateLimit `json:"limit"`
	// StoppedEpoch is the epoch of the owner that has set the remaining fields in a clean stop, or 0.
	StoppedEpoch uint64 `json:"stopped_epoch,omitempty"`
	Lifetime     int64  `json:"lifetime,omitempty"`
	Unfinished   int64  `json:"unfinished,omitempty"` // the time from the stop to meter.paidUntil
}

// Issuer holds the buckets of the keys that hash to its shard.
type Issuer struct {
	Clock  *clock.Tick
	Log    *slog.Logger
	Ledger Ledger
	Lease  shardenv.Lease
	// Send sends a Grant without waiting.
	Send func(replyTo string, g Grant)

	buckets    map[string]*bucket
	alarms     clock.Alarms[*bucket]
	lastNumber uint64
	isStopped  bool
}

// Open restores the buckets of the shard's previous owners.
func (is *Issuer) Open() {
	is.buckets = make(map[string]*bucket)
	now := is.Clock.Now
	for key, value := range stores.WithPrefix(is.Ledger, recordKeyPrefix) {
		var r record
		if err := json.Unmarshal(value, &r); err != nil {
			is.Log.Error("failed to read rate limit state", "route", key, "error", err)
			continue
		}
		m := newMeter(r.Limit, r.Lifetime, now+r.Unfinished)
		if r.StoppedEpoch == 0 || r.StoppedEpoch+1 != is.Ledger.Epoch() { // the previous owner may just have granted a burst
			m.paidUntil = m.pace.Exhausted(now) + maxLifetime
		}
		is.buckets[key] = &bucket{key: key, meter: m, storedLimit: r.Limit}
		is.alarms.Set(is.buckets[key], now)
	}
}

// IsValid reports whether an Issuer can handle d.
func (d *Demand) IsValid() bool {
	_, _, isLimited := d.Limit.Parse()
	return isLimited && d.Sequence > 0 && d.Lifetime > 0 && d.Lifetime <= maxLifetime
}

// Handle records a valid Demand for the next Tick. replyTo must be unique to its Requester.
func (is *Issuer) Handle(d *Demand, replyTo string) {
	b, now := is.buckets[d.Key], is.Clock.Now
	if is.isStopped || b == nil && d.Wanted == 0 {
		return
	}
	if b == nil {
		b = &bucket{key: d.Key, meter: newMeter(d.Limit, d.Lifetime, now)}
		is.buckets[d.Key] = b
	}
	b.accept(d, replyTo, now)
	is.alarms.Set(b, max(now, b.nextBatchAt))
}

// Tick grants the permits that are due, and deletes idle buckets.
func (is *Issuer) Tick() {
	now := is.Clock.Now
	for is.NextDeadline() <= now {
		b, _ := is.alarms.TakeDue(now)
		b.claims = slices.DeleteFunc(b.claims, func(c *claim) bool { return now >= c.receivedAt+peerTimeout })
		switch expiresAt := b.meter.paidUntil + idleRetention; {
		case len(b.claims) > 0:
			is.alarms.Set(b, is.serve(b))
		case now < expiresAt:
			b.meter.charges = nil
			is.alarms.Set(b, expiresAt)
		default:
			delete(is.buckets, b.key)
			is.store(b, nil)
		}
	}
}

// NextDeadline returns when Tick must run next.
func (is *Issuer) NextDeadline() int64 {
	if is.isStopped {
		return clock.Never
	}
	return is.alarms.Next()
}

// serve replies to the claims of b, and returns when it must run again.
func (is *Issuer) serve(b *bucket) int64 {
	now := is.Clock.Now
	if !is.Lease.HoldsLease() { // checked after the clock was read, so every grant is dated before the next owner's start
		return now + leaseRetryInterval
	}
	b.adjustMeter(now)
	if limit := b.meter.pace.Limit; b.storedLimit != limit && is.store(b, &record{Limit: limit}) {
		b.storedLimit = limit
	}
	if b.uncommitted > 0 || b.storedLimit != b.meter.pace.Limit {
		return now + peerTimeout
	}
	b.allot(now)
	for _, c := range b.claims {
		c.throttled = c.throttled || c.wanted > 0
		if c.allotted > 0 || c.demand.Wanted > 0 && c.receivedAt >= c.confirmAt {
			is.lastNumber++
			is.Send(c.replyTo, b.grant(c, GrantID{is.Ledger.WorkerEpoch(), is.lastNumber}, now))
		}
	}
	if b.nextClaim() == nil {
		return now + peerTimeout
	}
	b.nextBatchAt = now + batchInterval
	return max(b.nextBatchAt, min(b.meter.nextPermitAt(), now+peerTimeout))
}

// store stages the record of b, or its deletion if r is nil. It reports whether that succeeded.
func (is *Issuer) store(b *bucket, r *record) bool {
	err := stores.PutJSON(is.Ledger, recordKeyPrefix+b.key, r, broker.OnCommit(func() {
		b.uncommitted--
		if is.buckets[b.key] == b {
			is.alarms.Set(b, is.Clock.Now)
		}
	}))
	if err != nil {
		is.Log.Error("failed to persist rate limit state", "route", b.key, "error", err)
		return false
	}
	b.uncommitted++
	return true
}

// Stop stages the unfinished intervals for the shard's next owner. The issuer grants no permit afterwards.
func (is *Issuer) Stop() {
	is.isStopped = true
	for _, b := range is.buckets {
		m := &b.meter
		is.store(b, &record{Limit: m.pace.Limit, StoppedEpoch: is.Ledger.Epoch(), Lifetime: m.lifetime, Unfinished: m.paidUntil - is.Clock.Now})
	}
}
