package queue

import (
	"cmp"
	"iter"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue/ready"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Limits on the bodies that are loaded ahead of delivery.
const (
	maxPrefetchEntries    = 256     // bodies in one load for a queue
	maxPrefetchBatchBytes = 1 << 20 // bytes in one load for a queue
	maxPrefetchScan       = 4096    // entries scanned for one load
	maxPrefetchedBytes    = 8 << 20 // per shard; the next entry of a queue is loaded regardless
	// maxLoadingBytes limits the loads in progress per shard. Each subscriber of a topic loads its own
	// copy of a body.
	maxLoadingBytes = 32 << 20
)

// Backlog manages the entries (stored messages) that are not in flight. It loads the bodies of
// ready entries ahead of delivery, and holds paused entries, which are delayed within the shard,
// until they are due.
type Backlog struct {
	JobEnds JobEnds // may be nil
	Clock   *clock.Tick
	// Tracer is nil if tracing is disabled.
	Tracer *tracing.Tracer
	Stores *stores.Set
	Queues *Table
	// OnUniqueAcknowledged is called when a worker has acknowledged an entry that has a unique key.
	OnUniqueAcknowledged func(e *broker.Entry)

	paused          ready.Heap // entries that are not due, by due time
	prefetchedBytes int        // size of the bodies loaded ahead of delivery
	loadingBytes    int        // size of the bodies that are being loaded
	waiting         []*Queue   // queues that need a load while loadingBytes is at its limit
}

// Open prepares the backlog for use.
func (bl *Backlog) Open() {
	bl.paused = ready.NewDueHeap()
}

// popReady removes e, the queue's next entry, from the ready list.
func (bl *Backlog) popReady(q *Queue, e *broker.Entry) {
	q.ready.Pop()
	bl.refillPrefetch(q, e)
}

// refillPrefetch is called when e is about to be delivered. If e's body was prefetched, it removes
// e from the prefetch counts and loads more bodies when few remain.
func (bl *Backlog) refillPrefetch(q *Queue, e *broker.Entry) {
	if prefetchedBody(e) != nil {
		bl.releasePrefetched(q, e)
		if int(q.prefetched) < q.prefetchLimit()/4 && q.loading == 0 {
			bl.prefetchBodies(q, q.scanUpcoming)
		}
	}
}

// cachedMessage returns e's message. If the body is not in memory, it starts loading it and returns
// nil.
func (bl *Backlog) cachedMessage(q *Queue, e *broker.Entry) *broker.Message {
	return bl.cachedOrLoad(q, e, func(add func(*broker.Entry) bool) {
		// The deferred entries come first, unless the ready ones have their turn; see prefersReady.
		if !q.reorders() || e != q.ready.Peek() || q.ready.Scan(add) {
			q.scanUpcoming(add)
		}
	})
}

// cachedOrLoad is like cachedMessage, but loads the entries of upcoming, which must include e.
func (bl *Backlog) cachedOrLoad(q *Queue, e *broker.Entry, upcoming iter.Seq[*broker.Entry]) *broker.Message {
	if m := prefetchedBody(e); m != nil || StateOf(e) != StateReady {
		return m
	}
	if m := bl.Stores.Of(e).Message(e); m != nil {
		return m
	}
	bl.prefetchBodies(q, upcoming)
	return nil
}

// prefetchBodies starts loading the bodies of q's upcoming entries, skipping those that are already in memory.
func (bl *Backlog) prefetchBodies(q *Queue, upcoming iter.Seq[*broker.Entry]) {
	if bl.loadingBytes >= maxLoadingBytes {
		if !q.awaitsLoad {
			q.awaitsLoad = true
			bl.waiting = append(bl.waiting, q)
		}
		return
	}
	var batch []*broker.Entry
	limit, budget := q.prefetchLimit(), min(maxPrefetchBatchBytes, maxPrefetchedBytes-bl.prefetchedBytes)
	if q.Limiter.limitsGroups() { // the bodies of a group that reaches its limit can stay in memory for long
		budget = min(budget, maxPrefetchedBytes/2-bl.prefetchedBytes)
	}
	scanned := 0
	add := func(e *broker.Entry) bool {
		scanned++
		if StateOf(e) != StateReady || bl.Stores.Of(e).Message(e) != nil {
			return scanned < maxPrefetchScan
		}
		budget -= int(e.Size)
		if len(batch) > 0 && budget < 0 {
			return false
		}
		markLoading(e)
		bl.prefetchedBytes += int(e.Size)
		bl.loadingBytes += int(e.Size)
		batch = append(batch, e)
		return len(batch) < limit
	}
	upcoming(add)
	if len(batch) == 0 {
		return
	}
	q.loading += int32(len(batch))
	bl.Stores.Builtin.Load(batch)
}

// OnLoaded receives the result of loading e's body. An entry with a corrupt body stays in storage
// for an operator to handle, and delivery continues without it.
func (bl *Backlog) OnLoaded(e *broker.Entry, m *broker.Message, err error) {
	q := bl.Queues.Of(e)
	q.loading--
	bl.loadingBytes -= int(e.Size)
	defer bl.wakeWaiting()
	defer bl.Queues.MarkDispatchable(q)
	if StateOf(e) != StateLoading {
		return // the entry was settled or received an outcome meanwhile
	}
	if m == nil {
		bl.prefetchedBytes -= int(e.Size)
	}
	switch {
	case err != nil:
		bl.Queues.EntryLogger(e).Error("failed to read stored message; it will not be delivered", "error", err)
		q.Remove(e)
		markUnreadable(e)
		q.unreadable++
		q.keepGroupPosition(e)
	case m == nil:
		q.Remove(e)
		q.MarkFinished(e)
		MarkReady(e)
	default:
		q.prefetched++
		markPrefetched(e, m)
	}
}

// wakeWaiting schedules the queues that could not start a load.
func (bl *Backlog) wakeWaiting() {
	for _, q := range bl.waiting {
		q.awaitsLoad = false
		bl.Queues.MarkDispatchable(q)
	}
	bl.waiting = nil
}

// releasePrefetched subtracts e from the prefetch counts.
func (bl *Backlog) releasePrefetched(q *Queue, e *broker.Entry) {
	q.prefetched--
	bl.prefetchedBytes -= int(e.Size)
}

// Pause holds e in the shard until it is due.
func (bl *Backlog) Pause(e *broker.Entry) {
	markPaused(e)
	bl.paused.Add(e)
	bl.countDelayed(e, 1)
}

// countDelayed updates Queue.Delayed after e was added to (1) or removed from (-1) the paused entries.
func (bl *Backlog) countDelayed(e *broker.Entry, n int32) {
	if e.Unique {
		bl.Queues.Of(e).Delayed += n
	}
}

// AwaitKey holds back a ready entry until it is passed to Unlink. It keeps its position in a FIFO group.
func (bl *Backlog) AwaitKey(e *broker.Entry) {
	bl.Unlink(e)
	bl.AwaitKeyInsteadOfDelivery(e)
}

// AwaitKeyInsteadOfDelivery is like AwaitKey for an entry that the Selector has just chosen.
func (bl *Backlog) AwaitKeyInsteadOfDelivery(e *broker.Entry) {
	q := bl.Queues.Of(e)
	MarkReady(e)
	q.MarkOutstanding(e)
	markAwaitingKey(e)
	q.awaitingKey++
}

// ResumeDue makes the paused entries that are due deliverable.
func (bl *Backlog) ResumeDue() {
	for e := bl.paused.First(); e != nil && e.Due <= bl.Clock.Wall; e = bl.paused.First() {
		bl.paused.RemoveFirst()
		bl.countDelayed(e, -1)
		MarkReady(e)
		bl.RecordDelaySpan(e)
		bl.Queues.Shard.ResumePaused(bl.Queues.Of(e), e)
	}
}

// NextDeadline returns when the first paused entry is due, on the scale of Clock.Now, or
// clock.Never if no entry is paused.
func (bl *Backlog) NextDeadline() int64 {
	if e := bl.paused.First(); e != nil {
		return bl.Clock.Now + e.Due - bl.Clock.Wall
	}
	return clock.Never
}

// PausedEntries returns the paused entries in no particular order. The caller must not modify the
// slice.
func (bl *Backlog) PausedEntries() []*broker.Entry { return bl.paused.All() }

// PausedIn returns the paused entries of the named queues in a new slice. It visits either the entries of those queues
// or all paused ones, whichever are fewer.
func (bl *Backlog) PausedIn(names ...string) (paused []*broker.Entry) {
	var size int64
	isNamed := make(map[string]bool)
	for _, name := range names {
		if at := bl.Queues.Ledger.Queue(name); at != nil {
			size += at.Live
		}
		isNamed[name] = true
	}
	if size >= int64(bl.paused.Len()) {
		return slices.DeleteFunc(slices.Clone(bl.paused.All()), func(e *broker.Entry) bool { return !isNamed[e.Queue.Name] })
	}
	for _, name := range names {
		for e := range bl.Stores.EntriesOf(name) {
			if StateOf(e) == StatePaused {
				paused = append(paused, e)
			}
		}
	}
	return paused
}

// ExtractPaused removes the matching ones of the given paused entries, and returns them in the order in which they
// were stored. The caller must give each a new state.
func (bl *Backlog) ExtractPaused(paused []*broker.Entry, match func(*broker.Entry) bool) []*broker.Entry {
	entries := slices.DeleteFunc(slices.Clone(paused), func(e *broker.Entry) bool { return !match(e) || !bl.paused.Remove(e) })
	for _, e := range entries {
		bl.countDelayed(e, -1)
	}
	slices.SortFunc(entries, func(a, b *broker.Entry) int { return cmp.Compare(a.Key, b.Key) })
	return entries
}

// RecordDelaySpan records a span for a delay that e spent paused in the shard.
func (bl *Backlog) RecordDelaySpan(e *broker.Entry) {
	if bl.Tracer == nil {
		return
	}
	spans, since := bl.Stores.Of(e).TraceState(e)
	if since == 0 && e.Unique { // a scheduled message waits from the publish time in its id
		since = time.Unix(e.ID.Time().UnixTime()).UnixNano()
	}
	if spans == "" || since == 0 {
		return
	}
	bl.Tracer.RecordDelay(spans, bl.Queues.Of(e).Destination(), tracing.Message{ID: e.ID.String()}, time.Unix(0, since))
}

// Unlink removes an entry that is not in flight from the ready, paused or recovering entries,
// whichever holds it, and resets its state to StateReady.
func (bl *Backlog) Unlink(e *broker.Entry) {
	q := bl.Queues.Of(e)
	switch StateOf(e) {
	case StateReady:
		q.Remove(e)
	case StateUnreadable:
		q.unreadable--
		q.Remove(e)
	case StateLoading:
		bl.prefetchedBytes -= int(e.Size)
		q.Remove(e)
	case StatePrefetched:
		bl.releasePrefetched(q, e)
		q.Remove(e)
	case StateRecovering:
		q.RemoveRecovering(e)
	case StatePaused:
		if bl.paused.Remove(e) {
			bl.countDelayed(e, -1)
		}
	case StateAwaitingKey:
		q.awaitingKey--
	case StateInFlight, StateSettled, StateOrphaned, StateJoining:
	}
	MarkReady(e)
}

// Settle removes e from its store for good and increments counter, which records the reason. In a
// FIFO queue, e's message group waits until the removal is committed, because a lost removal would
// redeliver e after later messages of the group.
func (bl *Backlog) Settle(e *broker.Entry, q *Queue, counter ledger.Counter) {
	MarkSettled(e)
	q.Refusals().forget(e)
	bl.Queues.Shard.OnSettling(e, q, counter)
	if e.Unique && counter == ledger.Acknowledged {
		bl.OnUniqueAcknowledged(e)
	}
	isFIFO := q.IsFIFO()
	if isFIFO {
		q.MarkOutstanding(e)
	}
	if bl.HasEndJob(e) {
		bl.JobEnds.Settle(e, counter, func() { bl.settleInStore(e, counter, isFIFO) })
	} else {
		bl.settleInStore(e, counter, isFIFO)
	}
}

// HasEndJob reports whether e is a job with an on_end job.
func (bl *Backlog) HasEndJob(e *broker.Entry) bool { return bl.JobEnds != nil && bl.JobEnds.Has(e) }

func (bl *Backlog) settleInStore(e *broker.Entry, counter ledger.Counter, isFIFO bool) {
	if counter == ledger.ExpiredUnstarted { // the caller counts the cause
		counter = ledger.Discarded
	}
	if isFIFO {
		bl.Stores.Of(e).SettleSync(e, counter)
	} else {
		bl.Stores.Of(e).Settle(e, counter)
	}
}
