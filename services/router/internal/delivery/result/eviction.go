package result

import (
	"cmp"
	"maps"
	"slices"

	"github.com/waybill-mq/waybill/internal/shard/quota"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
)

// shrinkDivisor makes each step of an eviction take 1/16 from the largest user or holding.
const shrinkDivisor = 16

// holding holds the results of one user in one queue.
type holding struct {
	queue    *queueResults
	owner    uint32 // see ledger.Entry.Publisher
	usage    wire.Usage
	byExpiry expiryQueue // also holds deleted results until they are first
}

func (h *holding) isEmpty() bool { return h.usage.Memory == 0 }

// has reports whether e, an element of byExpiry, has not been deleted.
func (h *holding) has(e *ledger.Entry) bool { return h.queue.byID[e.ID] == e.Key }

func (h *holding) firstDue() int64 { return h.byExpiry.first().Due }

// holdingOf returns the holding for the result e, and creates it if needed.
func (r *queueResults) holdingOf(e *ledger.Entry) *holding {
	for _, h := range r.holdings {
		if h.owner == e.Publisher() {
			return h
		}
	}
	h := &holding{queue: r, owner: e.Publisher(), byExpiry: newExpiryQueue()}
	r.holdings = append(r.holdings, h)
	return h
}

// largestHolding returns the holding of the user that has most storage, including that in archived.
func (r *queueResults) largestHolding(archived map[uint32]int64) *holding {
	return slices.MaxFunc(r.holdings, func(a, b *holding) int {
		return cmp.Compare(a.usage.Storage+archived[a.owner], b.usage.Storage+archived[b.owner])
	})
}

// deleteFirst evicts the result of h that expires first.
func (t *Table) deleteFirst(h *holding) {
	if e := h.byExpiry.pop(); h.has(e) {
		t.evict(h.queue, e)
	}
}

// exceededRoom is quota.Exceeded for the results in the ledger and their room.
func (t *Table) exceededRoom() (size func(wire.Usage) int64, ok bool) {
	if t.History.IsEnabled() {
		return quota.Exceeded(t.usage, t.Quota.RecentRoom())
	}
	return quota.Exceeded(wire.Usage{Memory: t.usage.Memory * quotaDivisor, Storage: t.usage.Storage * quotaDivisor}, t.Quota.ShardQuota())
}

// evictExcess evicts results until the rest fits the quotas. It takes from the user that holds most, and there from the
// largest queues. It makes at most left deletions, and returns how many of those remain.
func (t *Table) evictExcess(left int) int {
	size, isFull := t.exceededRoom()
	if !isFull {
		return left
	}
	for users := t.usersBy(size); isFull && left > 0; {
		u := slices.MaxFunc(users, func(a, b *userResults) int { return cmp.Compare(a.total, b.total) })
		for target := shrink(u.total); u.total > target && isFull && left > 0; left-- {
			h := u.next(size)
			before := size(h.usage)
			t.deleteFirst(h)
			u.total -= before - size(h.usage)
			current, ok := t.exceededRoom()
			if isFull = ok; ok && current(t.usage) != size(t.usage) { // another user may hold most of the other resource
				return t.evictExcess(left - 1)
			}
		}
	}
	return left
}

func shrink(n int64) int64 { return n / shrinkDivisor * (shrinkDivisor - 1) }

// userResults is the state of one user during an eviction.
type userResults struct {
	holdings []*holding // largest first; among equals, oldest first
	total    int64
	limit    int64 // the size to which the holdings are being cut
	index    int   // the holdings before it fit limit
}

// usersBy returns the users that have results.
func (t *Table) usersBy(size func(wire.Usage) int64) []*userResults {
	var all []*holding
	for _, r := range t.byQueue {
		all = append(all, r.holdings...)
	}
	all = slices.DeleteFunc(all, (*holding).isEmpty)
	slices.SortFunc(all, func(a, b *holding) int {
		return cmp.Or(cmp.Compare(size(b.usage), size(a.usage)), cmp.Compare(a.firstDue(), b.firstDue()))
	})
	users := make(map[uint32]*userResults)
	for _, h := range all {
		u := users[h.owner]
		if u == nil {
			u = &userResults{limit: shrink(size(h.usage))}
			users[h.owner] = u
		}
		u.holdings, u.total = append(u.holdings, h), u.total+size(h.usage)
	}
	return slices.Collect(maps.Values(users))
}

// next returns the holding that loses a result next. u must have one.
func (u *userResults) next(size func(wire.Usage) int64) *holding {
	for size(u.holdings[u.index].usage) <= u.limit {
		u.index++
		if u.index == len(u.holdings) {
			u.index, u.limit = 0, shrink(u.limit)
		}
	}
	return u.holdings[u.index]
}
