package migrate

import (
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// A group that a dead letter blocks keeps its segment from draining, but must not delay the other groups. Once only
// blocked groups remain, their messages are spilled from a remote segment into the ledger, and a segment in the ledger
// is bypassed. A blocked group then collects messages of several segments, so every bypass ends before it resumes.

// openIndex returns the index of the newest segment to deliver from, which is the first one that is neither drained nor
// bypassed.
func (s segments) openIndex() int {
	for i := range s {
		if !s[i].Drained && !s[i].bypassed {
			return i
		}
	}
	return len(s) - 1
}

// hasWaiting reports whether a segment follows the open one.
func (s segments) hasWaiting() bool { return s.openIndex() < len(s)-1 }

// awaitsSpill reports whether segment i is the target for the blocked entries of a previous broker. It is kept even while
// it is empty, or each failed transfer would insert it again.
func (s segments) awaitsSpill(i int) bool {
	return s[i].bypassed && s.hasWaiting() && s.openIndex() == i+1 && s[i+1].BrokerID != builtin.Name
}

// bypassIfBlocked bypasses q's open segment, which must be in the ledger, if only blocked groups remain in it. It
// reports whether it did.
func (sg *Segments) bypassIfBlocked(q *queue.Queue) bool {
	if !q.HasOnlyBlockedGroups() || sg.hasStagedToPrevious(q) {
		return false
	}
	s := sg.of(q)
	s[s.openIndex()].bypassed = true
	return true
}

// EndBypass makes all of q's messages wait for the earlier segments again.
func (sg *Segments) EndBypass(q *queue.Queue) {
	s := sg.of(q)
	if !slices.ContainsFunc(s, func(seg segment) bool { return seg.bypassed }) {
		return
	}
	for i := range s {
		s[i].bypassed = false
	}
	delete(sg.quietSince, q)
	q.Repark()
}

// IsBlocked reports whether q is migrating, and cannot advance until its blocked entries are spilled.
func (sg *Segments) IsBlocked(q *queue.Queue) bool {
	return sg.HasPending(q) && !sg.draining[q] && q.HasOnlyBlockedGroups()
}

// IsInOpenSegment reports whether e belongs to the newest segment that q delivers from.
func (sg *Segments) IsInOpenSegment(q *queue.Queue, e *broker.Entry) bool {
	return sg.indexOf(q, e) == sg.of(q).openIndex()
}

// precede returns a copy of s in which a segment in the ledger directly precedes segment i, and that segment's tag.
// Appending the oldest messages of segment i to it leaves the queue's order unchanged, so a spill can stop at any point.
func (s segments) precede(i int, nextKey func() ledger.Key) (_ segments, tag ledger.Key) {
	s = slices.Clone(s)
	for j := range s {
		s[j].EndCount = 0 // the counters treat a spilled message as one that has left
	}
	if i <= s.activeIndex() && !slices.ContainsFunc(s[i:], func(seg segment) bool { return seg.BrokerID == builtin.Name }) {
		return s, 0 // ledger entries are delivered before remote ones
	}
	if i > 0 && s[i-1].Spilled && !s[i-1].Drained {
		return s, s[i-1].Since
	}
	tag = nextKey()
	return slices.Insert(s, i, segment{BrokerID: builtin.Name, Since: tag, Spilled: true}), tag
}

// PrecedeBlocked returns the tag with which blocked entries of q's open segment are delivered directly before that segment
// once they are spilled. IsBlocked must be true, and their transfer must start before the shard does anything else.
func (sg *Segments) PrecedeBlocked(q *queue.Queue) (tag ledger.Key) {
	s, tag := sg.of(q).precede(sg.of(q).openIndex(), sg.Stores.NextKey)
	if open := &s[s.openIndex()]; open.Spilled {
		open.bypassed = true
	}
	delete(sg.quietSince, q)
	sg.set(q, s)
	return tag
}

// indexOfSpilled returns the index of the segment into which the ledger entry e was spilled, or -1.
func (sg *Segments) indexOfSpilled(q *queue.Queue, e *broker.Entry) int {
	if !slices.ContainsFunc(sg.of(q), func(seg segment) bool { return seg.Spilled }) {
		return -1
	}
	meta := sg.Stores.Builtin.Meta(e)
	tag := ledger.Key(meta.Segment())
	return slices.IndexFunc(sg.of(q), func(seg segment) bool { return seg.Spilled && seg.Since == tag })
}

// isDrainedInLedger reports whether segment i is in the ledger and need not delay later segments. That is
// normally so at once, because all ledger entries are in memory and their keys sort first. Spilled entries,
// however, have higher keys than those of a later segment in the ledger.
func (sg *Segments) isDrainedInLedger(q *queue.Queue, i int) bool {
	s := sg.of(q)
	if s[i].BrokerID != builtin.Name || q.Hold() == queue.HoldTransfer || s.awaitsSpill(i) {
		return false
	}
	return !s[i].Spilled || !s.brokerRecurs(i) || !sg.holdsSpilled(q, i)
}

// holdsSpilled reports whether the ledger has an entry that was spilled into segment i. It remembers the entry,
// so that most calls need no search.
func (sg *Segments) holdsSpilled(q *queue.Queue, i int) bool {
	belongs := func(e *broker.Entry) bool { return e != nil && !e.Decided && sg.indexOfSpilled(q, e) == i }
	state := sg.states[q]
	if belongs(sg.Stores.Entry(state.witness)) {
		return true
	}
	for e := range sg.Ledger.EntriesOf(q.Name, 0) {
		if belongs(e) {
			state.witness = e.Key
			return true
		}
	}
	return false
}
