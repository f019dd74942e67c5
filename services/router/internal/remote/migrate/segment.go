package migrate

import (
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
)

// segment is a period in which a queue's publishes went to one broker.
type segment struct {
	BrokerID string `json:"at"`
	// Since marks the start of the segment with a key from stores.Set.NextKey. These keys increase
	// across owners.
	Since ledger.Key `json:"since,omitempty"`
	// FirstKey is the lowest ledger key that belongs to a builtin segment.
	FirstKey ledger.Key `json:"from,omitempty"`
	// EndCount is the number of the queue's messages that are settled once this segment and all
	// earlier ones have drained. It is 0 if unknown.
	EndCount int64 `json:"until,omitempty"`
	Drained  bool  `json:"drained,omitempty"` // none of its messages remain
	// FIFO records that the broker's default type was FIFO when the queue migrated away.
	FIFO bool `json:"fifo,omitempty"`
	// Spilled marks a segment in the ledger that was inserted for the blocked messages of a later segment. Its entries are
	// tagged with Since.
	Spilled bool `json:"spilled,omitempty"`

	// bypassed marks a builtin segment that holds only the messages of blocked groups. It is not stored; see bypass.go.
	bypassed bool
}

// segments lists a queue's migration segments, oldest first. New publishes go to the last one. To
// preserve order, a segment is delivered only after all earlier segments have drained. Only FIFO
// queues and queues of unknown type have segments, and only while they may have messages on more
// than one broker. Segments are stored as ledger metadata, because their order cannot be derived
// from the brokers after a failover.
//
// A queue that returns to a broker that still has some of its messages has two segments there.
// Messages of the later segment are tagged with its Since value; see publishTag.
type segments []segment

// current returns the last segment, or the zero value if there is none.
func (s segments) current() segment {
	if len(s) == 0 {
		return segment{}
	}
	return s[len(s)-1]
}

// activeIndex returns the index of the first segment that has not drained.
func (s segments) activeIndex() int {
	for i := range s {
		if !s[i].Drained {
			return i
		}
	}
	return len(s) - 1
}

// hasPending reports whether any segment is waiting for an earlier one to drain.
func (s segments) hasPending() bool { return s.activeIndex() < len(s)-1 }

// hasFIFOBacklog reports whether a segment published under a FIFO default has yet to drain.
func (s segments) hasFIFOBacklog() bool {
	return slices.ContainsFunc(s, func(seg segment) bool { return seg.FIFO && !seg.Drained })
}

// brokerRecurs reports whether a later segment is on the same broker as segment i.
func (s segments) brokerRecurs(i int) bool {
	return slices.ContainsFunc(s[i+1:], func(seg segment) bool { return seg.BrokerID == s[i].BrokerID })
}

// publishTag returns the tag that distinguishes new publishes from those of an earlier segment on
// the same broker. It returns 0 if no tag is needed.
func (s segments) publishTag() ledger.Key {
	current := s.current()
	if len(s) > 1 && slices.ContainsFunc(s[:len(s)-1], func(seg segment) bool { return seg.BrokerID == current.BrokerID }) {
		return current.Since
	}
	return 0
}

// spillTag returns the tag that moves a message of the current segment to the end of the previous one, which must be in the
// ledger. No other remote broker may be waiting to drain. Earlier segments of the same broker are empty, because
// it has sent the message. s must have a pending segment.
func (s segments) spillTag() (tag ledger.Key, ok bool) {
	earlier := slices.DeleteFunc(slices.Clone(s[:len(s)-1]), func(seg segment) bool { return seg.Drained })
	isElsewhere := func(seg segment) bool { return seg.BrokerID != builtin.Name && seg.BrokerID != s.current().BrokerID }
	switch previous := earlier.current(); {
	case previous.BrokerID != builtin.Name || slices.ContainsFunc(earlier, isElsewhere):
		return 0, false
	case previous.Spilled:
		return previous.Since, true
	}
	return 0, true
}

// indexOnBroker returns the segment index of a message with the given tag on a remote broker, or
// -1. An untagged message belongs to the first segment on that broker.
func (s segments) indexOnBroker(id string, tag ledger.Key) int {
	at := -1
	for i := range s {
		if s[i].BrokerID == id && (at < 0 || s[i].Since <= tag) {
			at = i
		}
	}
	return at
}

// indexOnBuiltin returns the segment index of the untagged builtin message with key k, or -1.
func (s segments) indexOnBuiltin(builtinID string, k ledger.Key) int {
	at := -1
	for i := range s {
		if s[i].BrokerID == builtinID && !s[i].Spilled && s[i].FirstKey <= k {
			at = i
		}
	}
	return at
}

// withDrained returns a copy of s in which segment i has drained.
func (s segments) withDrained(i int) segments {
	s = slices.Clone(s)
	s[i].Drained = true
	return s
}

// compact drops the segments that no longer affect ordering and merges adjacent segments on one
// broker. relevant reports whether a segment's messages must still be identified. compact returns
// nil if fewer than two segments remain.
func (s segments) compact(relevant func(seg segment) bool) segments {
	var kept segments
	for i, seg := range s {
		isCurrent := i == len(s)-1
		switch last := kept.current(); {
		case !isCurrent && (!relevant(seg) || seg.Drained && s.brokerRecurs(i)):
			continue
		case len(kept) > 0 && last.BrokerID == seg.BrokerID && !last.Drained && !last.Spilled && !seg.Spilled:
			seg.Since, seg.FirstKey = last.Since, last.FirstKey // merge adjacent segments
			kept = kept[:len(kept)-1]
		}
		kept = append(kept, seg)
	}
	if len(kept) < 2 {
		return nil
	}
	return kept
}
