package topic

import (
	"encoding/json"
	"maps"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

const (
	// maxFilterBytes limits the encoded filters of a group, so that its binding fits into one metadata entry.
	maxFilterBytes = ledger.MaxMetadataSize * 15 / 16
	// filterCheckInterval is the time between two searches for expired filters.
	filterCheckInterval = int64(time.Second)
)

// memberFilters lists the distinct filters of a consumer group: first those of its connected members, and then those of its
// offline members, the newest first. The former are stored too, because a member can leave during a failover.
type memberFilters []memberFilter

type memberFilter struct {
	wire.MemberFilter

	subscription string // the id of the member's subscription; it is not stored
}

// updated returns the filters of a group that now has the given consumers. It omits a filter that has been replaced:
//
//   - A member with the same observer id or subscription is connected with another filter.
//   - It was the group's only filter, its members had no id, and all of them left before the consumers joined.
func (fs memberFilters) updated(consumers []*queue.Consumer, now time.Time) (next memberFilters) {
	for _, c := range consumers {
		if !next.has(string(c.Filters)) {
			next = append(next, memberFilter{wire.MemberFilter{Filter: string(c.Filters), Member: c.ObserverID}, c.ID})
		}
	}
	for _, f := range fs {
		isReplaced := slices.ContainsFunc(consumers, func(c *queue.Consumer) bool {
			if f.Member != "" {
				return c.ObserverID == f.Member
			}
			return c.ID == f.subscription || len(fs) == 1 && !f.OfflineSince.IsZero()
		})
		if isReplaced || next.has(f.Filter) {
			continue
		}
		if f.OfflineSince.IsZero() {
			f.OfflineSince = now
		}
		next = append(next, f)
	}
	return next
}

func (fs memberFilters) has(filter string) bool {
	return slices.ContainsFunc(fs, func(f memberFilter) bool { return f.Filter == filter })
}

// offline returns the filters that no connected member has.
func (fs memberFilters) offline() (offline []wire.MemberFilter) {
	for _, f := range fs {
		if !f.OfflineSince.IsZero() {
			offline = append(offline, f.MemberFilter)
		}
	}
	return offline
}

// offlineSince returns a copy of fs in which all members have left at t.
func (fs memberFilters) offlineSince(t time.Time) memberFilters {
	fs = slices.Clone(fs)
	for i := range fs {
		fs[i].OfflineSince = t
	}
	return fs
}

// fitting returns the longest prefix of fs that fits into maxFilterBytes.
func (fs memberFilters) fitting() memberFilters {
	size := 0
	for i := range fs {
		encoded, _ := json.Marshal(fs[i]) //nolint:errchkjson // strings and the current time always encode
		if size += len(encoded) + len(","); size > maxFilterBytes {
			return fs[:i]
		}
	}
	return fs
}

// syncFilters updates the filters in q's binding from its consumers and its retention, and passes the result to q. It
// reports whether the binding must be persisted. Filters expire only while the group has consumers, because until then it
// filters nothing.
func (b *Bindings) syncFilters(q *queue.Queue) (changed bool) {
	defer b.reportAbsence(q)
	if q.Kind() != scope.KindGroup {
		return false
	}
	x, now := b.byQueue[q], b.now()
	all := x.Filters.updated(q.Consumers, now)
	if period, limited := b.retention(q).Duration(); limited && len(q.Consumers) > 0 {
		all = slices.DeleteFunc(all, func(f memberFilter) bool { return !f.OfflineSince.IsZero() && now.Sub(f.OfflineSince) >= period })
	}
	next := all.fitting()
	changed = !slices.EqualFunc(x.Filters, next, func(a, b memberFilter) bool { return a.MemberFilter == b.MemberFilter })
	if changed && len(next) < len(all) {
		b.Log.Warn("consumer group has too many filters; members miss messages while they are offline", "queue", q.Name, "filters", len(all), "stored", len(next))
	}
	x.Filters = next
	delete(b.incomplete, q)
	if len(q.Consumers) > 0 && len(next.offline()) > 0 {
		b.incomplete[q] = struct{}{}
	}
	return changed
}

// expireFilters forgets the filters of the members that have been offline for their group's retention.
func (b *Bindings) expireFilters() {
	if len(b.incomplete) == 0 || b.Clock.Now < b.nextFilterCheck {
		return
	}
	b.nextFilterCheck = b.Clock.Now + filterCheckInterval
	for _, q := range slices.Collect(maps.Keys(b.incomplete)) { // syncFilters inserts keys again
		if b.syncFilters(q) {
			b.persist(q)
		}
	}
}
