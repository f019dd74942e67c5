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
	return sg.HasPending(q) && !sg.IsChecking(q) && q.HasOnlyBlockedGroups()
}

// IsInOpenSegment reports whether e belongs to the newest segment that q delivers from.
func (sg *Segments) IsInOpenSegment(q *queue.Queue, e *broker.Entry) bool {
	return sg.indexOf(q, e) == sg.of(q).openIndex()
}

// PrecedeBlocked is like Precede for blocked entries of the open segment that are about to be spilled. IsBlocked must be
// true, and their transfer must start before the shard does anything else.
func (sg *Segments) PrecedeBlocked(q *queue.Queue) (tag ledger.Key) {
	s, tag, _ := sg.of(q).precede(sg.of(q).openIndex(), builtin.Name, false, sg.Stores.NextKey) // never refused for the ledger
	if open := &s[s.openIndex()]; open.isMovedToLedger() {
		open.bypassed = true
	}
	delete(sg.quietSince, q)
	sg.set(q, s)
	return tag
}
