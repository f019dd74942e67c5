package migrate

import (
	"cmp"
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// A move takes the oldest messages of a segment and appends them to a segment on another broker that directly
// precedes it. The order of the queue is therefore the same before and after each message, and a move can stop
// at any point. See docs/decisions/0033-moving-a-backlog.md.

func (seg segment) isMovedToLedger() bool { return seg.Moved && seg.BrokerID == builtin.Name }

// precede returns a copy of s in which a segment on the broker to directly precedes segment i, and that
// segment's tag. It returns false if to is a remote broker that may have messages of later segments, because
// those would be ahead in the broker's queue. isEmpty reports that the broker has no messages at all.
func (s segments) precede(i int, to string, isEmpty bool, nextKey func() ledger.Key) (_ segments, tag ledger.Key, ok bool) {
	s = slices.Clone(s)
	isLater := func(seg segment) bool { return seg.BrokerID == to }
	for j := range s {
		s[j].EndCount = 0 // the counters treat a moved message as one that has left
	}
	switch {
	case to == builtin.Name && i <= s.activeIndex() && !slices.ContainsFunc(s[i:], isLater):
		return s, 0, true // ledger entries are delivered before remote ones
	case to != builtin.Name && !isEmpty && slices.ContainsFunc(s[i:], func(seg segment) bool { return isLater(seg) && !seg.Unused }):
		return nil, 0, false
	}
	inserted := i == 0 || s[i-1].BrokerID != to || s[i-1].Drained || !s[i-1].Moved
	if inserted {
		s = slices.Insert(s, i, segment{BrokerID: to, Since: nextKey(), Moved: true})
		i++
	}
	for j := i; j < len(s) && to != builtin.Name; j++ {
		if isLater(s[j]) {
			s[j].Unused = true
			if inserted { // the tags on one broker must increase
				s[j].Since = nextKey()
			}
		}
	}
	return s, s[i-1].Since, true
}

// Precede returns the tag with which a copy of e on the broker to is delivered directly before e's segment.
// It returns false if that broker may hold newer messages of q. isEmpty reports that it holds none at all.
//
// q must be HeldForMove, and IsChecking must be false. The copy may be written only while HasUncommitted is
// false, and without leaving the shard's goroutine after this call.
func (sg *Segments) Precede(q *queue.Queue, e *broker.Entry, to string, isEmpty bool) (tag ledger.Key, ok bool) {
	sg.EndBypass(q) // the copy can belong to any group
	s, i := slices.Clone(sg.of(q)), sg.indexOf(q, e)
	if len(s) == 0 {
		s = segments{{BrokerID: sg.Stores.BrokerIDOf(q.Store())}}
	}
	if i < 0 { // e is older than all segments
		s, i = slices.Insert(s, 0, segment{BrokerID: sg.Stores.BrokerIDOf(sg.Stores.Of(e))}), 0
	}
	active := s.activeIndex()
	if s, tag, ok = s.precede(i, to, isEmpty, sg.Stores.NextKey); !ok {
		return 0, false
	}
	if i <= active || s[active].BrokerID == to && s[active].Since == tag { // e leaves or joins the active segment
		delete(sg.quietSince, q)
	}
	before := sg.of(q)
	sg.set(q, s)
	if !slices.Equal(before, sg.of(q)) {
		q.Repark()
		sg.watchIfMigrating(q)
	}
	return tag, true
}

// IsChecking reports whether a drain check of q is running. Its result would not include moved messages.
func (sg *Segments) IsChecking(q *queue.Queue) bool { return sg.draining[q] }

// Compare orders two entries of q by their segments.
func (sg *Segments) Compare(q *queue.Queue, a, b *broker.Entry) int {
	if !sg.IsMigrating(q) {
		return 0
	}
	return cmp.Compare(sg.indexOf(q, a), sg.indexOf(q, b))
}

// Brokers returns the ids of the brokers that may hold messages of q, those with the oldest messages first.
func (sg *Segments) Brokers(q *queue.Queue) (ids []string) {
	add := func(id string) {
		if !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	if !slices.ContainsFunc(sg.of(q), func(seg segment) bool { return seg.BrokerID == builtin.Name }) {
		add(builtin.Name)
	}
	for _, seg := range sg.of(q) {
		add(seg.BrokerID)
	}
	for _, r := range sg.Stores.Remotes {
		add(r.ID)
	}
	return slices.DeleteFunc(ids, func(id string) bool {
		return id != builtin.Name && !slices.ContainsFunc(sg.Stores.RemotesByID(id), func(r *stores.Remote) bool {
			return !r.Caps.TopicsOnly && r.Store.HasQueue(q.Name)
		})
	})
}

// BeforePublish records that the current segments of a queue, or of a topic's subscribers, are about to
// receive a message. The publish must wait if HasUncommitted is true afterwards.
func (sg *Segments) BeforePublish(queueOrTopic string) {
	for q := range sg.unused[queueOrTopic] {
		s := slices.Clone(sg.of(q))
		s[len(s)-1].Unused = false
		sg.set(q, s)
	}
}

// trackUnused records whether q's current segment is unused.
func (sg *Segments) trackUnused(q *queue.Queue, unused bool) {
	key := cmp.Or(q.Topic(), q.Name)
	if !unused {
		delete(sg.unused[key], q)
		if len(sg.unused[key]) == 0 {
			delete(sg.unused, key)
		}
		return
	}
	if sg.unused == nil {
		sg.unused = make(map[string]map[*queue.Queue]bool)
	}
	if sg.unused[key] == nil {
		sg.unused[key] = make(map[*queue.Queue]bool)
	}
	sg.unused[key][q] = true
}

// indexOfMoved returns the index of the segment into which a move has put the ledger entry e, or -1.
func (sg *Segments) indexOfMoved(q *queue.Queue, e *broker.Entry) int {
	if !slices.ContainsFunc(sg.of(q), segment.isMovedToLedger) {
		return -1
	}
	meta := sg.Stores.Builtin.Meta(e)
	tag := ledger.Key(meta.Segment())
	return slices.IndexFunc(sg.of(q), func(seg segment) bool { return seg.isMovedToLedger() && seg.Since == tag })
}

// isDrainedInLedger reports whether segment i is in the ledger and need not delay later segments. That is
// normally so at once, because all ledger entries are in memory and their keys sort first. Moved entries,
// however, have higher keys than those of a later segment in the ledger.
func (sg *Segments) isDrainedInLedger(q *queue.Queue, i int) bool {
	s := sg.of(q)
	if s[i].BrokerID != builtin.Name || q.IsHeldForMove() || q.Hold() == queue.HoldTransfer || s.awaitsSpill(i) {
		return false
	}
	return !s[i].Moved || !s.brokerRecurs(i) || !sg.holdsMoved(q, i)
}

// holdsMoved reports whether the ledger has an entry that a move has put into segment i. It remembers the entry,
// so that most calls need no search.
func (sg *Segments) holdsMoved(q *queue.Queue, i int) bool {
	belongs := func(e *broker.Entry) bool { return e != nil && !e.Decided && sg.indexOfMoved(q, e) == i }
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
