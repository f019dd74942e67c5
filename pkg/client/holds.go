package client

import (
	"slices"
	"time"
)

// hold is a concurrency slot that a router keeps occupied for a delivery that has ended.
type hold struct {
	record *deliveryRecord
	since  time.Time
}

// holder has the holds of one intake at one shard, oldest first. It is never empty.
type holder struct {
	intake *intake
	shard  string
	holds  queue[hold]
}

// holdTurns orders the holds of a line. The holders take turns, because declined prefetch can leave hundreds of holds
// at once, which would delay all other routers and stages.
type holdTurns struct{ holders []*holder }

func (t *holdTurns) add(n *intake, j *deliveryRecord, now time.Time) {
	i := slices.IndexFunc(t.holders, func(h *holder) bool { return h.intake == n && h.shard == j.shard })
	if i < 0 {
		i = len(t.holders)
		t.holders = append(t.holders, &holder{intake: n, shard: j.shard})
	}
	// A finished record links to all later ones, which a hold must not keep in memory.
	t.holders[i].holds.push(hold{&deliveryRecord{key: j.key, shard: j.shard}, now})
}

// hasUsable reports whether an intake that is below its limit has a hold.
func (t *holdTurns) hasUsable() bool {
	return slices.ContainsFunc(t.holders, func(h *holder) bool { return h.intake.isBelowLimit() })
}

// take removes the oldest hold of the first eligible holder, and ends its turn. It returns nil if there is none.
func (t *holdTurns) take(isEligible func(*holder) bool) (*intake, *deliveryRecord) {
	i := slices.IndexFunc(t.holders, isEligible)
	if i < 0 {
		return nil, nil
	}
	h := t.holders[i]
	record := h.holds.pop().record
	if t.holders = slices.Delete(t.holders, i, i+1); h.holds.size() > 0 {
		t.holders = append(t.holders, h)
	}
	return h.intake, record
}

func (t *holdTurns) forget(n *intake) {
	t.holders = slices.DeleteFunc(t.holders, func(h *holder) bool { return h.intake == n })
}
