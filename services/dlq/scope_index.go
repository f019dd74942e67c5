package dlq

import (
	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
)

const (
	// minGrouped is the number of dead letters from which a scopeIndex maintains its groups, so that a shard
	// with many small queues needs no map for each.
	minGrouped = 64
	// A group takes about 100 bytes in each of up to five indexes, which the memory quota does not charge. An index
	// therefore maintains at most freeGroups, plus one for each lettersPerGroup dead letters.
	freeGroups      = 4
	lettersPerGroup = 32
)

// scopeIndex is the index of a queue, topic or execution, or of the whole shard. It also groups its dead letters
// by cause, unless it is small or their errors rarely repeat. Queries by cause then visit all its dead letters.
type scopeIndex struct {
	index

	byCause causeGroups // nil while the index is not grouped
	groupAt int         // the size at which the next attempt to group is due
}

func (o *scopeIndex) add(l *deadLetter) {
	o.index.add(l)
	switch {
	case o.byCause != nil:
		o.byCause.add(l)
		o.limitGroups()
	case o.total() >= max(minGrouped, o.groupAt):
		o.byCause = causeGroups{}
		for i := 0; i < len(o.items) && o.byCause != nil; i++ {
			if !o.items[i].isRemoved() {
				o.byCause.add(o.items[i])
				o.limitGroups()
			}
		}
	}
}

// remove deletes l, which must be marked as removed.
func (o *scopeIndex) remove(l *deadLetter) {
	o.markRemoved()
	o.groupAt = min(o.groupAt, 2*o.total())
	if o.byCause != nil {
		o.byCause.remove(l)
		o.limitGroups()
	}
}

// limitGroups drops the groups if there are too many, until the index has doubled.
func (o *scopeIndex) limitGroups() {
	if o.total() == 0 || len(o.byCause) > freeGroups+o.total()/lettersPerGroup {
		o.byCause, o.groupAt = nil, 2*o.total()
	}
}

// candidates returns the smallest index that includes the dead letters for which hasCause is true.
func (o *scopeIndex) candidates(cause triage.CauseID) *index {
	switch g := o.byCause[cause]; {
	case cause == 0 || o.byCause == nil:
		return &o.index
	case g == nil:
		return &index{}
	default:
		return &g.index
	}
}

// countCauses returns the number of dead letters of each cause that failed in the range [since, until). If only is
// not 0, it omits the other causes.
func (o *scopeIndex) countCauses(only triage.CauseID, since, until int64) map[triage.CauseID]int {
	counts := map[triage.CauseID]int{}
	if o.byCause == nil {
		for _, l := range o.between(since, until) {
			if l.hasCause(only) {
				counts[l.cause]++
			}
		}
	}
	for cause, g := range o.byCause {
		if only == 0 || cause == only {
			counts[cause], _, _ = g.summarize(since, until)
		}
	}
	return counts
}

// groupsOf returns groups that include the dead letters of the given causes in the range [since, until). The result is
// valid until the index changes.
func (o *scopeIndex) groupsOf(causes map[triage.CauseID]bool, since, until int64) causeGroups {
	if o.byCause != nil {
		return o.byCause
	}
	groups := causeGroups{}
	for _, l := range o.between(since, until) {
		if causes[l.cause] && !l.isRemoved() {
			groups.add(l)
		}
	}
	return groups
}

// causeGroups holds the causes that have dead letters. It stores no texts.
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
