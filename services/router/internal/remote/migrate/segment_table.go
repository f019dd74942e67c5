package migrate

import (
	"encoding/json"
	"log/slog"
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

const segmentsKeyPrefix = "migration/" // followed by the queue name

// Segments holds and persists the segments of the queues that have messages on several brokers. A
// segment is a period in which a queue's publishes went to one broker. A FIFO queue delivers its
// segments oldest first.
type Segments struct {
	Log    *slog.Logger
	Ledger Ledger
	Stores *brokerpool.Stores
	Queues *queue.Table
	// OnCommitted is called when all segment metadata is committed.
	OnCommitted func()

	states     map[*queue.Queue]*migrationState
	draining   map[*queue.Queue]bool  // FIFO queues with an undrained earlier segment; true while a check runs
	quietSince map[*queue.Queue]int64 // start of the active segment's quiet period; see segmentQuietPeriod
	opening    bool                   // the shard has not placed its queues yet
}

// migrationState is the state of a queue that has segments.
type migrationState struct {
	segments         segments
	stagedToPrevious int64      // unconfirmed publishes that go to the previous broker
	segmentStart     ledger.Key // the Since field of the newest segment
	witness          ledger.Key // a ledger entry that was last seen in the active segment; see holdsSpilled
}

// of returns q's segments, or nil if it is on one broker.
func (sg *Segments) of(q *queue.Queue) segments {
	if m := sg.states[q]; m != nil {
		return m.segments
	}
	return nil
}

// replace sets q's segments without persisting them.
func (sg *Segments) replace(q *queue.Queue, s segments) {
	q.SetInheritsFIFO(s.hasFIFOBacklog())
	if len(s) > 0 {
		q.MarkRemoteState()
	}
	switch m := sg.states[q]; {
	case len(s) == 0:
		delete(sg.states, q)
	case m == nil:
		sg.states[q] = &migrationState{segments: s}
	default:
		m.segments = s
	}
}

// IsMigrating reports whether q may have messages on more than one broker whose order matters.
func (sg *Segments) IsMigrating(q *queue.Queue) bool { return sg.states[q] != nil }

// IsEmpty reports whether no queue has segments.
func (sg *Segments) IsEmpty() bool { return len(sg.states) == 0 }

// HasPending reports whether some messages of q must wait for those on a previous broker.
func (sg *Segments) HasPending(q *queue.Queue) bool { return sg.of(q).hasPending() }

// SpillTag returns the tag with which the oldest entries of q on a remote broker keep their position in the ledger. It
// returns false if they could overtake an earlier segment.
func (sg *Segments) SpillTag(q *queue.Queue, oldest []*broker.Entry) (tag ledger.Key, ok bool) {
	s := sg.of(q)
	if !q.IsFIFO() || !s.hasPending() {
		return 0, true
	}
	if slices.ContainsFunc(oldest, func(e *broker.Entry) bool { return sg.indexOf(q, e) != len(s)-1 }) {
		return 0, false
	}
	return s.spillTag()
}

// PublishTag returns the tag that distinguishes a new message of q from those of an earlier segment
// on the same broker, or 0 if none is needed.
func (sg *Segments) PublishTag(q *queue.Queue) ledger.Key { return sg.of(q).publishTag() }

// HasUncommitted reports whether segment metadata is being committed. Nothing may be published
// meanwhile.
func (sg *Segments) HasUncommitted() bool { return sg.Queues.UncommittedMigrations > 0 }

// Committed is called when one write of segment metadata has been committed. After the last one, it
// calls OnCommitted.
func (sg *Segments) Committed() {
	sg.Queues.UncommittedMigrations--
	if sg.Queues.UncommittedMigrations == 0 {
		sg.OnCommitted()
	}
}

// hasStagedToPrevious reports whether publishes to q's previous broker are still unconfirmed.
func (sg *Segments) hasStagedToPrevious(q *queue.Queue) bool {
	m := sg.states[q]
	return m != nil && m.stagedToPrevious > 0
}

// OnPublishFinished records that a publish to q was stored or refused. stagedAt is the value that
// stores.Set.LastKey had when the publish was passed to its store.
func (sg *Segments) OnPublishFinished(q *queue.Queue, stagedAt ledger.Key) {
	if m := sg.states[q]; m != nil && m.stagedToPrevious > 0 && stagedAt < m.segmentStart {
		m.stagedToPrevious--
	}
}

// Forget deletes the segments of a queue that is being deleted.
func (sg *Segments) Forget(q *queue.Queue) {
	if sg.IsMigrating(q) {
		sg.replace(q, nil)
		sg.persist(q)
	}
}

// persist adds q's segments to the next ledger commit. The shard holds all publishes back until
// that commit completes.
func (sg *Segments) persist(q *queue.Queue) {
	var stored *segments
	if s := sg.of(q); len(s) > 0 {
		stored = &s
	}
	if err := stores.PutJSON(sg.Ledger, segmentsKeyPrefix+q.Name, stored, sg); err != nil {
		sg.Log.Error("failed to persist the order of a migrating queue's brokers", "queue", q.Name, "error", err)
		return
	}
	sg.Queues.UncommittedMigrations++
}

// Restore loads the segments that the previous owner persisted and restores each queue's
// store.
func (sg *Segments) Restore() {
	sg.states, sg.draining = make(map[*queue.Queue]*migrationState), make(map[*queue.Queue]bool)
	sg.quietSince, sg.opening = make(map[*queue.Queue]int64), true
	for name, value := range stores.WithPrefix(sg.Ledger, segmentsKeyPrefix) {
		var s segments
		if err := json.Unmarshal(value, &s); err != nil {
			sg.Log.Warn("failed to decode the stored order of a migrating queue's brokers", "queue", name, "error", err)
			continue
		}
		q := sg.Queues.GetOrCreate(name)
		sg.replace(q, s)
		if at := sg.Stores.ByID(s.current().BrokerID); at != nil {
			q.SetStore(at)
		}
	}
}

// start ends q's current segment and starts one on the store to.
func (sg *Segments) start(q *queue.Queue, to broker.Store) {
	fromID, toID := sg.Stores.BrokerIDOf(q.Store()), sg.Stores.BrokerIDOf(to)
	s := slices.Clone(sg.of(q))
	if len(s) == 0 && fromID != "" {
		s = segments{{BrokerID: fromID}}
	}
	if s.current().BrokerID == toID { // the same broker through a new connection
		return
	}
	if len(s) > 0 {
		last := &s[len(s)-1]
		last.EndCount = ledger.TotalIn(sg.Queues.Counters(q.Name)) + q.Staged()
		last.FIFO = q.BrokerDefaults().FIFO
		r := sg.Stores.RemoteOfStore(q.Store())
		last.Drained = r != nil && (r.Caps.TopicsOnly || q.Staged() == 0 && !r.Store.HasQueue(q.Name))
	}
	next := segment{BrokerID: toID, Since: sg.Stores.NextKey()}
	if to == sg.Stores.Builtin {
		next.FirstKey = sg.keyAfterEntries(q)
	}
	q.MarkRemoteState()
	sg.states[q] = &migrationState{segments: sg.of(q), stagedToPrevious: q.Staged(), segmentStart: next.Since}
	sg.set(q, append(s, next))
}

// keyAfterEntries returns a key that is higher than those of q's entries in the ledger.
func (sg *Segments) keyAfterEntries(q *queue.Queue) (k ledger.Key) {
	for e := range sg.Ledger.EntriesOf(q.Name, 0) {
		k = max(k, e.Key+1)
	}
	return k
}

// set compacts s and, if the result differs, stores and persists it as q's segments.
func (sg *Segments) set(q *queue.Queue, s segments) {
	s = s.compact(func(seg segment) bool {
		if seg.BrokerID == builtin.Name {
			return !seg.Drained
		}
		return sg.brokerMayHold(q, seg.BrokerID)
	})
	changed := !slices.Equal(s, sg.of(q))
	sg.replace(q, s)
	if changed {
		sg.persist(q)
	}
}

// brokerMayHold reports whether a remote broker may have messages of q.
func (sg *Segments) brokerMayHold(q *queue.Queue, id string) bool {
	has := func(r *stores.Remote) bool { return r.ID == id && r.Store.HasQueue(q.Name) }
	return slices.ContainsFunc(sg.Stores.Remotes, has) || sg.isOnPendingBroker(q, id)
}

// isOnPendingBroker reports whether q was on a broker that is not connected yet, whose contents are
// therefore unknown.
func (sg *Segments) isOnPendingBroker(q *queue.Queue, id string) bool {
	matches := func(b brokerpool.PendingBroker) bool { return b.ID == id }
	return slices.ContainsFunc(sg.Stores.Placement.Pending, matches) && broker.RecordsQueue(sg.Ledger.Metadata(broker.QueueMetadataKey(id, q.Name)))
}

// Refresh updates q's segments from the current broker state and releases the messages that no
// longer have to wait for an earlier segment.
func (sg *Segments) Refresh(q *queue.Queue) {
	if len(sg.Stores.Remotes)+len(sg.Stores.Placement.Pending)+len(sg.of(q))+q.ParkedCount() == 0 {
		return
	}
	if !q.MayBeFIFO() {
		sg.set(q, nil)
	} else {
		sg.set(q, append(sg.unrecorded(q), sg.of(q)...))
		for i := sg.of(q).activeIndex(); sg.of(q).hasPending() && !sg.hasStagedToPrevious(q) && sg.isDrainedInLedger(q, i); i = sg.of(q).activeIndex() {
			sg.set(q, sg.of(q).withDrained(i))
		}
	}
	q.Unpark()
	sg.watchIfMigrating(q)
}

// unrecorded returns segments for previous brokers that have q but are missing from its
// segments. This happens if q migrated while it was not FIFO or the shard had no owner. They
// precede the recorded segments.
func (sg *Segments) unrecorded(q *queue.Queue) (s segments) {
	add := func(id string) {
		matches := func(seg segment) bool { return seg.BrokerID == id }
		if !slices.ContainsFunc(s, matches) && !slices.ContainsFunc(sg.of(q), matches) {
			s = append(s, segment{BrokerID: id})
		}
	}
	for _, r := range sg.Stores.Remotes {
		if q.IsPreviousBroker(r) {
			add(r.ID)
		}
	}
	for _, b := range sg.Stores.Placement.Pending {
		if sg.isOnPendingBroker(q, b.ID) {
			add(b.ID)
		}
	}
	if fromID := sg.Stores.BrokerIDOf(q.Store()); len(s) > 0 && len(sg.of(q)) == 0 && fromID != "" {
		current := segment{BrokerID: fromID}
		if sg.opening && q.Store() == sg.Stores.Builtin && q.Stored != nil {
			// The queue migrated while the shard had no owner. Its ledger entries were published before it used
			// the broker, or were transferred from that broker, so they precede the broker's messages.
			current.FirstKey = sg.keyAfterEntries(q)
		}
		s = append(s, current)
	}
	return s
}

// indexOf returns the index of e's segment, or -1 if e belongs to none.
func (sg *Segments) indexOf(q *queue.Queue, e *broker.Entry) int {
	if !stores.IsRemote(e) {
		if i := sg.indexOfSpilled(q, e); i >= 0 {
			return i
		}
		return sg.of(q).indexOnBuiltin(builtin.Name, e.Key)
	}
	r := sg.Stores.RemoteOf(e)
	if r == nil {
		return -1
	}
	return sg.of(q).indexOnBroker(r.ID, r.Store.Segment(e))
}

// holdsOnlyLaterSegments reports whether q is FIFO and all its messages on r belong to segments
// after the one that is being delivered. A redriven dead letter belongs to no segment.
func (sg *Segments) holdsOnlyLaterSegments(q *queue.Queue, r *stores.Remote) bool {
	if !q.Policy.FIFO {
		return false
	}
	s := sg.of(q)
	return s.indexOnBroker(r.ID, 0) > s.openIndex() && !sg.mayAwaitRedrive(q, s.openIndex())
}

// mayAwaitRedrive reports whether segment i can wait for a dead letter that is redriven on a later segment's broker. That
// happens if its blocked successors were spilled into the ledger. The broker must then be consumed, and its other
// messages are parked or spilled.
func (sg *Segments) mayAwaitRedrive(q *queue.Queue, i int) bool {
	return sg.of(q)[i].Spilled && q.Policy.OnDeadLetter == protocol.DeadLetterBlock
}

// watchIfMigrating reports whether q is FIFO and is waiting for an earlier segment to drain. If so,
// it schedules drain checks.
func (sg *Segments) watchIfMigrating(q *queue.Queue) bool {
	migrating := q.Policy.FIFO && sg.of(q).hasPending()
	if _, known := sg.draining[q]; migrating && !known {
		sg.draining[q] = false
	}
	return migrating
}

// MustPark reports whether e belongs to a migration segment after the one that q delivers from.
func (sg *Segments) MustPark(q *queue.Queue, e *broker.Entry) bool {
	return sg.watchIfMigrating(q) && sg.indexOf(q, e) > sg.of(q).openIndex()
}

// AwaitedBroker returns the ID of the broker that q must drain before it delivers its later segments,
// or "" if there is none.
func (sg *Segments) AwaitedBroker(q *queue.Queue) string {
	if s := sg.of(q); q.Policy.FIFO && s.hasWaiting() {
		return s[s.openIndex()].BrokerID
	}
	return ""
}
