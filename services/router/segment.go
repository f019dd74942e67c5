package router

import (
	"encoding/json"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/brokerpool"
)

// segment is a period in which a queue's publishes went to one broker.
type segment struct {
	BrokerID string `json:"at"`
	// Since marks the start of the segment with a key from shard.NextKey. These keys increase across
	// owners.
	Since ledger.Key `json:"since,omitempty"`
	// FirstKey is the lowest ledger key that belongs to a builtin segment.
	FirstKey ledger.Key `json:"from,omitempty"`
	// EndCount is the number of the queue's messages that are settled once this segment and all
	// earlier ones have drained. It is 0 if unknown.
	EndCount int64 `json:"until,omitempty"`
	Drained  bool  `json:"drained,omitempty"` // none of its messages remain
	// FIFO records that the broker's default type was FIFO when the queue migrated away.
	FIFO bool `json:"fifo,omitempty"`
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

// activeIndex returns the index of the segment to deliver from, which is the first one that has not
// drained.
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

// indexOnBuiltin returns the segment index of the builtin message with key k, or -1.
func (s segments) indexOnBuiltin(builtinID string, k ledger.Key) int {
	at := -1
	for i := range s {
		if s[i].BrokerID == builtinID && s[i].FirstKey <= k {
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
		case len(kept) > 0 && last.BrokerID == seg.BrokerID && !last.Drained: // adjacent segments on the same broker
			seg.Since, seg.FirstKey = last.Since, last.FirstKey
			kept = kept[:len(kept)-1]
		}
		kept = append(kept, seg)
	}
	if len(kept) < 2 {
		return nil
	}
	return kept
}

const segmentsKeyPrefix = "migration/" // followed by the queue name

// persistSegments stages q's segments. The shard holds all publishes back until they are committed.
func (sh *shard) persistSegments(q *queue) {
	var value []byte
	var err error
	if len(q.segments) > 0 {
		value, err = json.Marshal(q.segments)
	}
	if err == nil {
		err = sh.ledger.PutMetadata(segmentsKeyPrefix+q.name, value, segmentCommitTag{sh})
	}
	if err != nil {
		sh.env.log.Error("failed to persist migration segments", "queue", q.name, "error", err)
		return
	}
	sh.migrations.uncommitted++
}

// restoreSegments loads the segments that the previous owner persisted and restores each queue's
// store.
func (sh *shard) restoreSegments() {
	for key, value := range sh.ledger.AllMetadata() {
		name, found := strings.CutPrefix(key, segmentsKeyPrefix)
		if !found {
			continue
		}
		var s segments
		if err := json.Unmarshal(value, &s); err != nil {
			sh.env.log.Warn("failed to decode migration segments", "queue", name, "error", err)
			continue
		}
		q := sh.getOrCreateQueue(name)
		q.segments = s
		if at := sh.storeByID(s.current().BrokerID); at != nil {
			q.store = at
		}
	}
}

// storeByID returns the shard's store on a broker, or nil.
func (sh *shard) storeByID(id string) broker.Store {
	if r := sh.activeRemote(id); r != nil {
		return r.store
	}
	if id == sh.env.builtin.Name() {
		return sh.store
	}
	return nil
}

// brokerIDOf returns the id of a store's broker, or "" if the broker was detached.
func (sh *shard) brokerIDOf(s broker.Store) string {
	if r := sh.remoteForStore(s); r != nil {
		return r.ID
	}
	if s == broker.Store(sh.store) {
		return sh.env.builtin.Name()
	}
	return ""
}

// mayBeFIFO reports whether the queue is FIFO or its type is not known yet.
func (q *queue) mayBeFIFO() bool {
	unknown := len(q.consumers) == 0 && (q.jobs == nil || q.jobs.definition == nil)
	return q.policy.fifo || unknown
}

// startSegment ends q's current segment and starts one on the store to.
func (sh *shard) startSegment(q *queue, to broker.Store) {
	fromID, toID := sh.brokerIDOf(q.store), sh.brokerIDOf(to)
	s := slices.Clone(q.segments)
	if len(s) == 0 && fromID != "" {
		s = segments{{BrokerID: fromID}}
	}
	if s.current().BrokerID == toID { // the same broker through a new connection
		return
	}
	if len(s) > 0 {
		last := &s[len(s)-1]
		last.EndCount = ledger.TotalIn(sh.counters(q.name)) + q.staged
		last.FIFO = q.brokerDefaults().FIFO
		r := sh.remoteForStore(q.store)
		last.Drained = r != nil && (r.caps.TopicsOnly || q.staged == 0 && !r.store.HasQueue(q.name))
	}
	next := segment{BrokerID: toID, Since: sh.NextKey()}
	if to == broker.Store(sh.store) {
		for e := range sh.ledger.EntriesIn(func(of *ledger.Queue) bool { return of.Name == q.name }) {
			next.FirstKey = max(next.FirstKey, e.Key+1)
		}
	}
	migration := q.migration.edit()
	migration.stagedToPrevious, migration.segmentStart = q.staged, next.Since
	sh.setSegments(q, append(s, next))
}

// setSegments compacts s and, if the result differs, stores and persists it as q's segments.
func (sh *shard) setSegments(q *queue, s segments) {
	s = s.compact(func(seg segment) bool {
		if seg.BrokerID == sh.env.builtin.Name() {
			return !seg.Drained
		}
		return sh.brokerMayHold(q, seg.BrokerID)
	})
	if len(s) == 0 && q.migration.get().stagedToPrevious > 0 {
		q.migration.edit().stagedToPrevious = 0
	}
	if slices.Equal(s, q.segments) {
		return
	}
	q.segments = s
	sh.persistSegments(q)
}

// brokerMayHold reports whether a remote broker may have messages of q.
func (sh *shard) brokerMayHold(q *queue, id string) bool {
	has := func(r *shardRemote) bool { return r.ID == id && r.store.HasQueue(q.name) }
	return slices.ContainsFunc(sh.remotes, has) || sh.isOnPendingBroker(q, id)
}

// isOnPendingBroker reports whether q was on a broker that is not connected yet, whose contents are
// therefore unknown.
func (sh *shard) isOnPendingBroker(q *queue, id string) bool {
	matches := func(b brokerpool.PendingBroker) bool { return b.ID == id }
	return slices.ContainsFunc(sh.placement.Pending, matches) && sh.ledger.Metadata(broker.QueueMetadataKey(id, q.name)) != nil
}

// refreshSegments updates q's segments from the current broker state and releases the parked
// entries that may now be delivered.
func (sh *shard) refreshSegments(q *queue) {
	if len(sh.remotes)+len(sh.placement.Pending)+len(q.segments)+len(q.migration.get().parked) == 0 {
		return
	}
	if !q.mayBeFIFO() {
		sh.setSegments(q, nil)
	} else {
		sh.setSegments(q, append(sh.unrecordedSegments(q), q.segments...))
		for i := q.segments.activeIndex(); q.segments.hasPending() && q.migration.get().stagedToPrevious == 0 && q.segments[i].BrokerID == sh.env.builtin.Name(); i = q.segments.activeIndex() {
			sh.setSegments(q, q.segments.withDrained(i)) // all builtin entries are in memory, and their keys sort first
		}
	}
	q.unpark()
	sh.watchIfMigrating(q)
}

// unpark adds the parked entries to the queue again. Those of later segments are parked again.
func (q *queue) unpark() {
	parked := q.migration.get().parked
	if len(parked) == 0 {
		return
	}
	q.migration.edit().parked = nil
	for _, e := range parked {
		q.add(e)
	}
}

// unrecordedSegments returns segments for previous brokers that have q but are missing from its
// segments. This happens if q migrated while it was not FIFO or the shard had no owner. They
// precede the recorded segments.
func (sh *shard) unrecordedSegments(q *queue) (s segments) {
	add := func(id string) {
		matches := func(seg segment) bool { return seg.BrokerID == id }
		if !slices.ContainsFunc(s, matches) && !slices.ContainsFunc(q.segments, matches) {
			s = append(s, segment{BrokerID: id})
		}
	}
	for _, r := range sh.remotes {
		if sh.isPreviousBroker(q, r) {
			add(r.ID)
		}
	}
	for _, b := range sh.placement.Pending {
		if sh.isOnPendingBroker(q, b.ID) {
			add(b.ID)
		}
	}
	if fromID := sh.brokerIDOf(q.store); len(s) > 0 && len(q.segments) == 0 && fromID != "" {
		s = append(s, segment{BrokerID: fromID})
	}
	return s
}

// segmentOf returns the index of e's segment, or -1 if e belongs to none.
func (q *queue) segmentOf(e *broker.Entry) int {
	if !isRemote(e) {
		return q.segments.indexOnBuiltin(q.shard.env.builtin.Name(), e.Key)
	}
	r := q.shard.remoteForEntry(e)
	if r == nil {
		return -1
	}
	return q.segments.indexOnBroker(r.ID, r.store.Segment(e))
}

// holdsOnlyLaterSegments reports whether q is FIFO and all its messages on r belong to segments
// after the active one.
func (q *queue) holdsOnlyLaterSegments(r *shardRemote) bool {
	if !q.policy.fifo {
		return false
	}
	first := q.segments.activeIndex()
	return q.segments.indexOnBroker(r.ID, 0) > first
}

// watchIfMigrating reports whether q is FIFO and is waiting for an earlier segment to drain. If so,
// it schedules drain checks.
func (sh *shard) watchIfMigrating(q *queue) bool {
	migrating := q.policy.fifo && q.segments.hasPending()
	if migrating {
		sh.migrations.watch(q)
	}
	return migrating
}

// watch schedules drain checks for q.
func (m *migrations) watch(q *queue) {
	if _, known := m.draining[q]; known {
		return
	}
	if m.draining == nil {
		m.draining = make(map[*queue]bool)
	}
	m.draining[q] = false
}

// park holds e back if it belongs to a segment after the active one. It reports whether e was
// parked.
func (q *queue) park(e *broker.Entry) bool {
	if !q.shard.watchIfMigrating(q) || q.segmentOf(e) <= q.segments.activeIndex() {
		return false
	}
	migration := q.migration.edit()
	migration.parked = append(migration.parked, e)
	return true
}
