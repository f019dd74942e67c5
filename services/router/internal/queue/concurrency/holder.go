package concurrency

import (
	"slices"

	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
)

// Holder obtains permits for the queues of one shard. The shard calls Tick before each dispatch and Flush after it,
// without changing the clock in between.
type Holder struct {
	Clock *clock.Tick
	Lease shardenv.Lease
	// Epoch exceeds that of all previous owners of the shard.
	Epoch uint64
	Shard int
	// HasCounted reports whether each handler of a limit that a previous owner of the shard has started has either stopped
	// or been passed to Member.Begin. The holder sends nothing before that, so the issuer keeps the previous owner's permits.
	HasCounted func(key string) bool
	// Send sends a Report to the Issuer of its key without waiting.
	Send func(r Report)

	limits map[string]*heldLimit // by key
	active []*heldLimit          // those that the next Tick and Flush update
	alarms clock.Alarms[*heldLimit]
	stamps uint64
}

// Join makes q subject to the limit with the given key. The caller must then call Member.SetLimit with each change.
func (h *Holder) Join(key string, limit int, q Queue) *Member {
	m := &Member{limit: h.limitOf(key), queue: q}
	m.limit.members++
	m.SetLimit(limit)
	return m
}

func (h *Holder) limitOf(key string) *heldLimit {
	if h.limits == nil {
		h.limits = make(map[string]*heldLimit)
	}
	if h.limits[key] == nil {
		h.limits[key] = &heldLimit{holder: h, key: key, id: h.nextStamp(), usedAt: h.Clock.Now}
	}
	return h.limits[key]
}

func (h *Holder) nextStamp() Stamp {
	h.stamps++
	return Stamp{h.Epoch, h.stamps}
}

// Handle applies a Grant. The next Tick passes its permits to the queues.
func (h *Holder) Handle(g *Grant) {
	l := h.limitOf(g.Key)
	l.receive(g)
	l.activate()
}

// Tick gives each spare permit to a waiting queue, and schedules that queue.
func (h *Holder) Tick() {
	for h.alarms.Next() <= h.Clock.Now {
		l, _ := h.alarms.TakeDue(h.Clock.Now)
		l.activate()
	}
	for _, l := range h.active {
		l.resumeProbes()
		l.offerTurns()
	}
}

// Flush takes back the turns that the dispatch has not used, returns the spare permits, and sends the reports that are due.
// It reports whether the shard must tick again at once.
func (h *Holder) Flush() (hasScheduled bool) {
	h.active = slices.DeleteFunc(h.active, func(l *heldLimit) bool {
		l.reviewTurns()
		hasScheduled = l.offerTurns() || hasScheduled
		next := l.report()
		if l.isActive = len(l.unreviewed) > 0; next == clock.Never {
			h.alarms.Remove(l)
			delete(h.limits, l.key)
		} else {
			h.alarms.Set(l, next)
		}
		return !l.isActive
	})
	return hasScheduled
}

// NextDeadline returns when Tick must run next.
func (h *Holder) NextDeadline() int64 {
	if slices.ContainsFunc(h.active, func(l *heldLimit) bool { return len(l.changed) > 0 && l.hasCounted && l.hasLease }) {
		return h.Clock.Now // a handler has ended since Flush
	}
	return h.alarms.Next()
}
