package routerate

import (
	"cmp"
	"maps"
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// maxGroups limits the buckets of one limit to about 60 MB. Further groups wait until a bucket ends.
	maxGroups = 250_000
	// maxRecordedGroups keeps a record below ledger.MaxMetadataSize.
	maxRecordedGroups = 1000
)

// issuedLimit is the issuer's state for one key.
type issuedLimit struct {
	key     string
	buckets map[uint64]*bucket // of the groups that have a demand or an unfinished interval
	// floor is the state that a previous owner of the shard may have left for any group without a bucket.
	floor meter

	recorded protocol.RateLimit   // of the committed record, or empty
	waiting  map[*bucket]struct{} // the buckets that wait for a record; nil unless one is staged
}

// record is the stored form of an issuedLimit. It is committed before the limit's first permit, so a new owner of the
// shard delays only the limits that were in use.
type record struct {
	Limit protocol.RateLimit `json:"limit"`
	// StoppedEpoch is the epoch of the owner that has set the remaining fields in a clean stop, or 0.
	StoppedEpoch uint64 `json:"stopped_epoch,omitempty"`
	Lifetime     int64  `json:"lifetime,omitempty"`
	// Groups holds the time from the stop to meter.paidUntil for the groups that wait longest, and Unfinished the longest
	// such time of the others.
	Groups     map[uint64]int64 `json:"groups,omitempty"`
	Unfinished int64            `json:"unfinished,omitempty"`
}

func newIssuedLimit(key string, floor meter) *issuedLimit {
	return &issuedLimit{key: key, buckets: make(map[uint64]*bucket), floor: floor}
}

// restore returns the state with which the owner of the given epoch starts.
func (r *record) restore(key string, epoch uint64, now int64) *issuedLimit {
	l := newIssuedLimit(key, newMeter(r.Limit, r.Lifetime, now+r.Unfinished))
	l.recorded = r.Limit
	if r.StoppedEpoch == 0 || r.StoppedEpoch+1 != epoch { // the previous owner may just have granted a burst
		l.floor.paidUntil = l.floor.pace.Exhausted(now) + maxLifetime
		return l
	}
	for group, unfinished := range r.Groups {
		l.buckets[group] = &bucket{limit: l, group: group, meter: newMeter(r.Limit, r.Lifetime, now+unfinished)}
	}
	return l
}

// bucketFor returns the bucket of d's group, or nil if the group has none and the limit has maxGroups.
func (l *issuedLimit) bucketFor(d *Demand, now int64) *bucket {
	if l.buckets[d.Group] == nil && len(l.buckets) < maxGroups {
		b := &bucket{limit: l, group: d.Group, meter: l.floor}
		if now >= l.floor.expiresAt() {
			b.meter = newMeter(d.Limit, d.Lifetime, now)
		}
		l.buckets[d.Group] = b
	}
	return l.buckets[d.Group]
}

// stop converts all meters to the recorded limit and to one lifetime, and returns their record.
func (l *issuedLimit) stop(epoch uint64, now int64) *record {
	r := &record{Limit: l.recorded, StoppedEpoch: epoch, Groups: make(map[uint64]int64)}
	for _, b := range l.buckets {
		r.Lifetime = max(r.Lifetime, b.meter.lifetime)
	}
	convert := func(m *meter) {
		if m.pace.Limit != r.Limit && now < m.expiresAt() {
			m.setLimit(r.Limit, now)
		}
		m.setLifetime(r.Lifetime)
	}
	convert(&l.floor)
	r.Unfinished = l.floor.paidUntil - now
	for _, b := range l.buckets {
		convert(&b.meter)
	}
	longestFirst := func(x, y *bucket) int { return cmp.Compare(y.meter.paidUntil, x.meter.paidUntil) }
	for i, b := range slices.SortedFunc(maps.Values(l.buckets), longestFirst) {
		if i == maxRecordedGroups {
			r.Unfinished = max(r.Unfinished, b.meter.paidUntil-now)
			break
		}
		r.Groups[b.group] = b.meter.paidUntil - now
	}
	return r
}
