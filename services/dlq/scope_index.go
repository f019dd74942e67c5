package dlq

import (
	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

// minGrouped is the number of dead letters from which a scopeIndex maintains its groups. Smaller
// indexes compute them on demand, so that a shard with many small queues needs no map for each.
const minGrouped = 64

// scopeIndex is the index of a queue, topic or execution, or of the whole shard. It also groups its
// dead letters by cause.
type scopeIndex struct {
	index

	byCause causeGroups // nil until the index reaches minGrouped
}

func (o *scopeIndex) add(l *deadLetter) {
	o.index.add(l)
	switch {
	case o.byCause != nil:
		o.byCause.add(l)
	case o.total() >= minGrouped:
		o.byCause = o.groups()
	}
}

// remove deletes l, which must be marked as removed.
func (o *scopeIndex) remove(l *deadLetter) {
	o.markRemoved()
	switch {
	case o.total() == 0:
		o.byCause = nil
	case o.byCause != nil:
		o.byCause.remove(l)
	}
}

// groups returns the dead letters by cause. The result is valid until the index changes.
func (o *scopeIndex) groups() causeGroups {
	if o.byCause != nil {
		return o.byCause
	}
	groups := causeGroups{}
	for _, l := range o.items {
		if !l.removed {
			groups.add(l)
		}
	}
	return groups
}

// causeGroups holds the causes that have dead letters. It stores no texts, so that errors that never
// repeat cost little memory.
type causeGroups map[triage.CauseID]*causeGroup

// causeGroup is the index of one cause.
type causeGroup struct {
	index

	queues map[*ledger.Queue]int // dead letters by queue; nil while all are in one queue
}

func (c causeGroups) add(l *deadLetter) {
	g := c[l.cause]
	switch {
	case g == nil:
		g = &causeGroup{}
		c[l.cause] = g
	case g.queues != nil:
		g.queues[l.entry.Queue]++
	case g.items[0].entry.Queue != l.entry.Queue:
		g.queues = map[*ledger.Queue]int{g.items[0].entry.Queue: g.total(), l.entry.Queue: 1}
	}
	g.add(l)
}

func (c causeGroups) remove(l *deadLetter) {
	g := c[l.cause]
	g.markRemoved()
	if g.total() == 0 {
		delete(c, l.cause)
		return
	}
	if g.queues != nil {
		g.queues[l.entry.Queue]--
		if g.queues[l.entry.Queue] == 0 {
			delete(g.queues, l.entry.Queue)
		}
	}
}
