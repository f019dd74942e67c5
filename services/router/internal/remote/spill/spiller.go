package spill

import (
	"cmp"
	"log/slog"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

const (
	checkInterval = int64(time.Second)
	// A queue that is spilling is checked batchInterval after an arrival and during a transfer,
	// and otherwise every pollInterval.
	batchInterval = int64(5 * time.Millisecond)
	pollInterval  = int64(100 * time.Millisecond)
	// spillPeriod is how long a queue counts as spilling after its latest transfer.
	spillPeriod  = int64(10 * time.Second)
	warnInterval = int64(time.Minute)

	maxBatchMessages = 1024
	maxBatchBytes    = 8 << 20
	// fifoBlockedBytes is half of the prefetch window of a FIFO queue on Artemis, which is limited in bytes.
	fifoBlockedBytes = 4 << 20
)

// Segments is the part of migrate.Segments that a Spiller uses.
type Segments interface {
	SpillTag(q *queue.Queue, oldest []*broker.Entry) (tag ledger.Key, ok bool)
	IsBlocked(q *queue.Queue) bool
	IsInOpenSegment(q *queue.Queue, e *broker.Entry) bool
	PrecedeBlocked(q *queue.Queue) (tag ledger.Key)
}

// Spiller prevents head-of-line blocking on remote brokers. A broker sends only a window of unsettled
// messages, so messages that cannot be delivered would hide all later ones. The Spiller moves them to the
// ledger while they fill at least half of the window, a worker is idle, and the broker has more messages.
type Spiller struct {
	Clock       *clock.Tick
	Log         *slog.Logger
	Stores      *brokerpool.Stores
	Queues      *queue.Table
	Jobs        *queue.JobRouter
	Transferrer *Transferrer
	Segments    Segments
	Admission   queue.Admission
	Builtin     shardenv.Builtin

	nextCheck     int64 // 0 while the shard has no remote entries
	nextWarning   int64
	querying      map[*queue.Queue]bool  // queues whose depth is being queried
	spillingUntil map[*queue.Queue]int64 // end of the spillPeriod
	failed        map[*queue.Queue]error // by the latest check
	oversized     map[oversizedKey]error // the failures that an oversized message has caused
}

// oversizedKey identifies a queue on one broker.
type oversizedKey struct {
	remote *stores.Remote
	queue  string
}

// OnArrived schedules a check, because a remote broker has delivered a message of q.
func (s *Spiller) OnArrived(q *queue.Queue) {
	if s.IsSpilling(q) {
		s.checkWithin(batchInterval)
	} else {
		s.checkWithin(checkInterval)
	}
}

func (s *Spiller) checkWithin(d int64) {
	if at := s.Clock.Now + d; s.nextCheck == 0 || at < s.nextCheck {
		s.nextCheck = at
	}
}

// IsSpilling reports whether messages of q were moved recently.
func (s *Spiller) IsSpilling(q *queue.Queue) bool {
	return len(s.spillingUntil) > 0 && s.Clock.Now < s.spillingUntil[q]
}

// Err returns the reason that the latest check could not move the blocked messages of q, or nil.
func (s *Spiller) Err(q *queue.Queue) error { return s.failed[q] }

// NextDeadline returns when Tick must run next.
func (s *Spiller) NextDeadline() int64 { return cmp.Or(s.nextCheck, clock.Never) }

// Tick checks the queues that have remote entries. It must run after the shard's dispatch.
func (s *Spiller) Tick() {
	if s.Clock.Now < s.NextDeadline() {
		return
	}
	if s.querying == nil {
		s.querying, s.spillingUntil = make(map[*queue.Queue]bool), make(map[*queue.Queue]int64)
	}
	previous := s.oversized
	s.nextCheck, s.failed, s.oversized = 0, make(map[*queue.Queue]error), make(map[oversizedKey]error)
	defer s.reportOversized(previous)
	for q := range s.spillingUntil {
		if q.Hold() == queue.HoldTransfer {
			s.checkWithin(batchInterval)
		}
		if !s.IsSpilling(q) {
			delete(s.spillingUntil, q)
		}
		s.checkWithin(pollInterval)
	}
	for _, r := range s.Stores.Remotes {
		if r.Caps.TopicsOnly || r.Detaching {
			continue
		}
		for q, received := range s.starvedQueues(r) {
			s.check(r, q, received)
		}
	}
}

// reportOversized updates the brokers' warnings. previous is the value of s.oversized before the latest check.
func (s *Spiller) reportOversized(previous map[oversizedKey]error) {
	for _, keys := range []map[oversizedKey]error{previous, s.oversized} {
		for key := range keys {
			if slices.Contains(s.Stores.Remotes, key.remote) { // a closed store has cleared its warnings
				key.remote.Store.SetSpillError(key.queue, s.oversized[key])
			}
		}
	}
}

// starvedQueues returns the entries from r of each queue that has an idle worker and may spill.
func (s *Spiller) starvedQueues(r *stores.Remote) map[*queue.Queue][]*broker.Entry {
	starved, seen := make(map[*queue.Queue][]*broker.Entry), make(map[*queue.Queue]bool)
	for e := range r.Store.Entries() {
		q := s.Queues.Of(e)
		if !seen[q] {
			seen[q] = true
			if s.maySpill(r, q) {
				starved[q] = nil
			}
		}
		if received, ok := starved[q]; ok {
			starved[q] = append(received, e)
		}
	}
	if len(seen) > 0 {
		s.checkWithin(checkInterval)
	}
	return starved
}

func (s *Spiller) maySpill(r *stores.Remote, q *queue.Queue) bool {
	if q.Policy.Serial.Value { // no later message may be delivered, except the redriven dead letter that blocks the queue
		if _, _, _, blocked := q.GroupCounts(); blocked == 0 {
			return false
		}
	}
	if q.IsFIFO() && q.RemoteEntryCount() != r.Store.LiveCount(q.Name) && !s.Segments.IsBlocked(q) {
		return false // order across two brokers is up to package migrate
	}
	return s.Queues.RegistryLoaded && q.Demand().Window > 0 && s.Jobs.IsStarved(q)
}

// check starts the transfer of q's blocked entries if they fill half of its window or hold up its migration.
func (s *Spiller) check(r *stores.Remote, q *queue.Queue, received []*broker.Entry) {
	blocksMigration := s.Segments.IsBlocked(q)
	if !blocksMigration && !fillsWindow(r, q, received) {
		return
	}
	slices.SortFunc(received, func(a, b *broker.Entry) int { return cmp.Compare(a.Key, b.Key) })
	if blocksMigration {
		s.unblockMigration(r, q, received)
		return
	}
	blocked := s.Jobs.BlockedEntries(q, received, IsMovable)
	tag, keepsOrder := s.Segments.SpillTag(q, received)
	if !keepsOrder || !fillsWindow(r, q, blocked) {
		return
	}
	var n int
	err := s.admit(q, blocked)
	switch {
	case err != nil:
	case s.IsSpilling(q):
		n, err = s.transfer(q, blocked, tag)
	default:
		s.spillIfBacklog(r, q)
	}
	s.recordResult(r, q, n, err)
}

// unblockMigration starts the transfer of the entries that wait for a dead letter, so that their segment can drain.
func (s *Spiller) unblockMigration(r *stores.Remote, q *queue.Queue, received []*broker.Entry) {
	blocked := s.Jobs.BlockedEntries(q, received, func(e *broker.Entry) bool {
		return IsMovable(e) && q.IsInBlockedGroup(e) && s.Segments.IsInOpenSegment(q, e)
	})
	if len(blocked) == 0 {
		return
	}
	var n int
	err := s.admit(q, blocked)
	if err == nil {
		n, err = s.transfer(q, blocked, s.Segments.PrecedeBlocked(q))
	}
	s.recordResult(r, q, n, err)
}

// recordResult records that a check has started to transfer n entries of q, and its error.
func (s *Spiller) recordResult(r *stores.Remote, q *queue.Queue, n int, err error) {
	if n > 0 {
		s.spillingUntil[q] = s.Clock.Now + spillPeriod
		s.checkWithin(batchInterval)
	} else if isTooLarge(err) {
		s.spillingUntil[q] = s.Clock.Now + spillPeriod // keeps the warning from lapsing
		s.oversized[oversizedKey{r, q.Name}] = err
	}
	s.failed[q] = err
	if err != nil && s.Clock.Now >= s.nextWarning {
		s.nextWarning = s.Clock.Now + warnInterval
		s.Log.Warn("failed to move blocked messages into the mesh; later messages of the queue wait behind them", "queue", q.Name, "broker", r.ID, "error", err)
	}
}

func isTooLarge(err error) bool { return protocol.CodeOf(err) == protocol.CodePayloadTooLarge }

// transfer starts the first batch of blocked entries in which oversized messages do not hold back every entry.
func (s *Spiller) transfer(q *queue.Queue, blocked []*broker.Entry, tag ledger.Key) (n int, err error) {
	batch, _ := firstBatch(blocked)
	n, err = s.Transferrer.Start(q, batch, tag)
	if n > 0 || !isTooLarge(err) {
		return n, err
	}
	failedGroups := make(map[uint64]bool)
	for _, e := range batch {
		failedGroups[q.GroupID(e)] = q.IsFIFO()
	}
	rest := slices.DeleteFunc(blocked[len(batch):], func(e *broker.Entry) bool { return failedGroups[q.GroupID(e)] })
	if len(rest) > 0 && s.admit(q, rest) == nil {
		n, _ = s.transfer(q, rest, tag) // the first oversized message is the one to report
	}
	return n, err
}

// SpillToTail starts the transfer of ready entries of q with broker.TailSegment. q must have no hold. The limits of
// spilling do not apply, because the entries would otherwise overtake their groups.
func (s *Spiller) SpillToTail(q *queue.Queue, entries []*broker.Entry) {
	if _, err := s.Transferrer.Start(q, entries, broker.TailSegment); err != nil {
		s.Log.Warn("failed to move redriven messages into the mesh; they may precede earlier messages of their FIFO groups", "queue", q.Name, "error", err)
	}
}

var errInMemory = protocol.Errorf(protocol.CodeUnsupported, "the mesh stores messages only in memory, so a restart would lose them: unblock the messages")

// admit returns an error if the ledger must not take over the first batch of entries.
func (s *Spiller) admit(q *queue.Queue, entries []*broker.Entry) error {
	if s.Builtin.Durability(q.Name) == protocol.DurabilityMemory { // even a broker without a disk outlives a restart of NATS
		return errInMemory
	}
	batch, size := firstBatch(entries)
	return s.Admission.CheckSpill(q, int64(len(batch)), size)
}

// spillIfBacklog lets q spill if the broker has messages behind the prefetched ones, or cannot report that.
func (s *Spiller) spillIfBacklog(r *stores.Remote, q *queue.Queue) {
	if s.querying[q] {
		return
	}
	s.querying[q] = true
	s.Stores.QueryDepth(r, q.Name, func(d driver.Depth, err error) {
		delete(s.querying, q)
		if err == nil && d.Ready == 0 {
			return
		}
		s.Log.Info("blocked messages fill the prefetch window; moving them from the broker into the mesh", "queue", q.Name, "broker", r.ID)
		s.spillingUntil[q] = s.Clock.Now + spillPeriod
		s.checkWithin(0)
	})
}

// fillsWindow reports whether entries occupy at least half of q's prefetch window. A driver may use only
// that much of it.
func fillsWindow(r *stores.Remote, q *queue.Queue, entries []*broker.Entry) bool {
	if 2*len(entries) >= max(q.Demand().Window, int(r.Store.Activity(q.Name).Prefetch)) {
		return true
	}
	_, size := firstBatch(entries)
	return q.IsFIFO() && size >= fifoBlockedBytes
}

// firstBatch returns the entries to transfer at once, and their size in bytes.
func firstBatch(entries []*broker.Entry) (batch []*broker.Entry, size int64) {
	for i, e := range entries {
		if i == maxBatchMessages || size >= maxBatchBytes {
			return entries[:i], size
		}
		size += int64(e.Size)
	}
	return entries, size
}
