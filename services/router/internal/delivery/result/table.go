// Package result keeps the results of finished messages, and reports the status of any message
// (docs/design/storage.md#results-of-jobs).
package result

import (
	"cmp"
	"iter"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/history"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/delivery"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
)

const (
	// sweepInterval is the least time between two scans of the queues for expired results.
	sweepInterval = time.Second
	// maxPerSweep limits the deletions of one sweep, so that deliveries are not delayed.
	maxPerSweep = 16384
	// quotaDivisor limits the results of all shards to a quarter of the memory quota and of the storage quota.
	quotaDivisor = 4
	// clockSkew is how far the clock that has created a message ID may be ahead of the shard's.
	clockSkew = int64(time.Second)
)

// Ledger is the part of ledger.Ledger that a Table uses.
type Ledger interface {
	StoreResult(m *message.Message, meta message.Meta) error
	Result(k ledger.Key) *ledger.Entry
	DeleteResult(e *ledger.Entry)
	Flush()
}

// Table indexes the results in one shard's ledger, moves the older successes to the history, and deletes those that
// expire or exceed result_max_bytes. Until the mesh's format level allows the history, it also evicts results when room is short.
// It must be used on the shard's goroutine.
type Table struct {
	Clock   *clock.Tick
	Ledger  Ledger
	Queues  *queue.Table
	Quota   shardenv.Quota
	History *history.Archive
	// PerUser is set on a mesh with authentication, where a result counts toward the user of its message.
	PerUser bool

	byQueue   map[string]*queueResults
	usage     wire.Usage
	nextSweep int64 // Unix nanoseconds; 0 if there is no result
	lastSweep int64
	isMoving  bool
	horizons  horizons
	watches   watches
	scratch   message.Message // saves an allocation per result
}

// queueResults holds the results of one queue.
type queueResults struct {
	// byID holds no pointers, because the garbage collector is very slow to follow millions of them in hash order.
	byID     map[protocol.MessageID]ledger.Key
	holdings []*holding // one for each user
	bytes    int64
	failures int64 // results other than successes
}

// Open prepares the table for use, and indexes the results that the ledger holds.
func (t *Table) Open(stored iter.Seq[*ledger.Entry]) {
	t.byQueue, t.watches.byID = make(map[string]*queueResults), make(map[protocol.MessageID][]*watcher)
	t.MarkAllUncertain()
	for e := range stored {
		t.add(e)
	}
}

// Succeeded stages the result of an acknowledgment, in a queue that keeps results.
func (t *Table) Succeeded(a delivery.Ack) {
	meta := t.metaOf(a.Entry, a.Queue, ledger.Acknowledged)
	meta.AddFailedAttempts(delivery.HistoryOf(a.Entry))
	setStart(&meta, cmp.Or(startOf(a.Entry), t.Clock.Wall)) // a previous owner of the shard may have sent the delivery
	if a.Worker != nil {
		meta.Source = a.Worker.Name
	}
	if a.ResultSize <= len(a.Result) && t.stage(a.Entry.ID, a.Result, &meta) {
		return
	}
	meta.Error = "its result was not sent: result_ttl_ms was set after the attempt started, or the follow-ups left no room in the acknowledgment"
	t.Queues.EntryLogger(a.Entry).Warn("result was not kept", "error", meta.Error)
	t.stage(a.Entry.ID, nil, &meta)
}

// Settling must be called before each settlement, with the counter that gives its cause.
func (t *Table) Settling(e *broker.Entry, q *queue.Queue, cause ledger.Counter) {
	if cause != ledger.Acknowledged || !q.KeepsResults() {
		t.finish(e.ID, q, nil, t.metaOf(e, q, cause))
	}
}

// DeadLettered must be called when a message is dead-lettered with the given state. If remote is not nil, the result
// keeps its payload, because a remote broker cannot look up a dead letter.
func (t *Table) DeadLettered(e *broker.Entry, remote *broker.Message, dead *broker.Meta) {
	q := t.Queues.Of(e)
	meta := t.metaOf(e, q, ledger.DeadLettered)
	meta.Attempt, meta.Reason, meta.Error = dead.Attempt, dead.Reason, message.Truncate(dead.Error, protocol.MaxErrorText)
	var payload []byte
	if q.KeepsResults() {
		payload = shardhost.StatusPayload(remote)
		meta.AddFailedAttempts(message.JoinHistories(delivery.HistoryOf(e), dead.History))
		setStart(&meta, message.LastStart(dead.History))
	}
	t.finish(e.ID, q, payload, meta)
}

// startOf returns when the current delivery of e started, in Unix nanoseconds, or 0 if it has none.
func startOf(e *broker.Entry) int64 {
	if d, ok := delivery.DeliveryOf(e); ok && d.Consumer != nil {
		return d.StartedAt()
	}
	return 0
}

// setStart stores the start of the last attempt in a result, for message.LastStart.
func setStart(result *message.Meta, at int64) {
	result.AddEvent(message.Event{Kind: message.EventAttempt, At: at})
}

// Cancelled records that a message was deleted from an outbox or the retry service.
func (t *Table) Cancelled(name string, id protocol.MessageID) {
	q := t.Queues.GetOrTemporary(name)
	t.finish(id, q, nil, t.metaOf(&broker.Entry{}, q, ledger.Discarded))
}

// CancelledWithExecution is like Cancelled for a delayed message of a cancelled execution. Even without result_ttl_ms, it
// keeps that state for an hour, until the queue has 1,000 committed results. More would occupy the quota that the
// cancellation is meant to free.
func (t *Table) CancelledWithExecution(name string, id protocol.MessageID) {
	const maxKept = 1000
	r := t.byQueue[name]
	q := t.Queues.GetOrTemporary(name)
	meta := t.metaOf(&broker.Entry{}, q, ledger.Discarded)
	meta.Due = t.Clock.Wall + int64(time.Hour)
	if q.KeepsResults() || r != nil && len(r.byID) >= maxKept || !t.stage(id, nil, &meta) {
		t.Cancelled(name, id)
	}
}

func (t *Table) metaOf(e *broker.Entry, q *queue.Queue, state ledger.Counter) message.Meta {
	var owner uint32
	if t.PerUser {
		owner = cmp.Or(e.Publisher(), q.Stored.Account())
	}
	return message.Meta{
		Queue: q.Name, Owner: owner, Generation: e.Generation, Attempt: e.Attempt, FinalState: uint8(state),
		Due: t.Clock.Wall + q.Policy.ResultTTLMs*int64(time.Millisecond),
	}
}

// finish stages a result other than a success, or records that the message has finished without a result.
func (t *Table) finish(id protocol.MessageID, q *queue.Queue, payload []byte, meta message.Meta) {
	if !q.KeepsResults() || !t.stage(id, payload, &meta) {
		t.horizons.raise(q.Name, publishTime(id))
		t.watches.notify(id)
	}
}

// stage reports whether the ledger has accepted the result.
func (t *Table) stage(id protocol.MessageID, output []byte, meta *message.Meta) bool {
	t.scratch = message.Message{ID: id, PublishedAt: t.Clock.Wall, Body: output}
	if t.Ledger.StoreResult(&t.scratch, *meta) != nil {
		return false
	}
	t.watches.stage(&t.scratch, meta)
	if t.watches.has(id) {
		t.Ledger.Flush()
	}
	return true
}

// Committed must be called for each commit that concerns a result.
func (t *Table) Committed(c *ledger.Commit) {
	if c.Kind != ledger.KindAccept {
		return
	}
	e := c.Entries[0]
	r := t.add(e)
	t.watches.commit(e.ID, t.lookUp(r, e.ID) == e)
	if q := t.Queues.Lookup(e.Queue.Name); q != nil && q.KeepsResults() {
		if limit := q.Policy.ResultMaxBytes; limit > 0 || !t.History.IsEnabled() {
			t.trim(e.Queue.Name, r, cmp.Or(limit, clientwire.DefaultResultMaxBytes))
		}
	}
}

// Usage returns the memory and storage of the results in the ledger.
func (t *Table) Usage() wire.Usage { return t.usage }

// add indexes a stored result, and returns the results of its queue. A success is final, even if the message runs again.
// Any other result yields to a later one.
func (t *Table) add(e *ledger.Entry) *queueResults {
	r := t.byQueue[e.Queue.Name]
	if r == nil {
		r = &queueResults{byID: make(map[protocol.MessageID]ledger.Key)}
		t.byQueue[e.Queue.Name] = r
	}
	_, isArchived := t.findArchived(e.Queue.Name, e.ID)
	if old := t.lookUp(r, e.ID); isArchived || old != nil && old.FinalState() == ledger.Acknowledged {
		t.Ledger.DeleteResult(e)
		r.holdingOf(e) // see trim
		t.planSweep(t.Clock.Wall)
		return r
	} else if old != nil {
		t.delete(r, old)
	}
	r.byID[e.ID] = e.Key
	r.holdingOf(e).byExpiry.add(e)
	t.count(r, e, 1)
	t.planSweep(e.Due)
	if _, isFull := t.exceededRoom(); isFull {
		t.planSweep(t.Clock.Wall)
	}
	return r
}

// Resumed must be called when a message joins the shard or has been redriven. It deletes a result, other than a success,
// of the given or an earlier generation.
func (t *Table) Resumed(name string, id protocol.MessageID, generation uint32) {
	if r := t.byQueue[name]; r != nil && r.failures > 0 { // most publishes avoid the lookup
		if e := t.lookUp(r, id); e != nil && e.FinalState() != ledger.Acknowledged && e.Generation <= generation {
			t.delete(r, e)
		}
	}
	t.watches.notify(id)
}

// find returns the unexpired result of a message, or nil.
func (t *Table) find(name string, id protocol.MessageID) *ledger.Entry {
	r := t.byQueue[name]
	e := t.lookUp(r, id)
	if e != nil && e.Due <= t.Clock.Wall {
		t.evict(r, e)
		return nil
	}
	return e
}

// lookUp returns the result of a message in r, which may be nil.
func (t *Table) lookUp(r *queueResults, id protocol.MessageID) *ledger.Entry {
	if r != nil {
		if key, ok := r.byID[id]; ok {
			return t.Ledger.Result(key)
		}
	}
	return nil
}

func (t *Table) count(r *queueResults, e *ledger.Entry, sign int64) {
	r.bytes += sign * e.ResultSize()
	if e.FinalState() != ledger.Acknowledged {
		r.failures += sign
	}
	h, change := r.holdingOf(e), wire.Usage{Memory: sign * clientwire.ResultOverhead, Storage: sign * e.ResultSize()}
	h.usage, t.usage = h.usage.Add(change), t.usage.Add(change)
}

func (t *Table) delete(r *queueResults, e *ledger.Entry) {
	delete(r.byID, e.ID)
	t.count(r, e, -1)
	t.Ledger.DeleteResult(e)
}

// evict deletes a result that nothing replaces.
func (t *Table) evict(r *queueResults, e *ledger.Entry) {
	t.delete(r, e)
	t.horizons.raise(e.Queue.Name, publishTime(e.ID))
}

func (t *Table) planSweep(at int64) {
	at = max(at, t.lastSweep+int64(sweepInterval))
	t.nextSweep = min(cmp.Or(t.nextSweep, at), at)
}

// Tick deletes the expired results, and moves or evicts those that exceed their room.
func (t *Table) Tick() {
	if t.NextDeadline() > t.Clock.Now {
		return
	}
	t.lastSweep, t.nextSweep = t.Clock.Wall, 0
	left := maxPerSweep
	if t.History.IsEnabled() {
		t.moveExcess()
	} else {
		left = t.evictExcess(left)
	}
	for name, r := range t.byQueue {
		for _, h := range r.holdings {
			for ; left > 0 && !h.isEmpty() && h.firstDue() <= t.Clock.Wall; left-- {
				t.deleteFirst(h)
			}
			if !h.isEmpty() {
				t.planSweep(h.firstDue())
			}
		}
		if r.holdings = slices.DeleteFunc(r.holdings, (*holding).isEmpty); len(r.holdings) == 0 {
			delete(t.byQueue, name)
		}
	}
	if left == 0 {
		t.nextSweep = t.Clock.Wall
	}
}

// NextDeadline returns when Tick must run next.
func (t *Table) NextDeadline() int64 {
	if t.nextSweep == 0 || t.Queues.Draining {
		return clock.Never
	}
	return t.Clock.Now + t.nextSweep - t.Clock.Wall
}

// MarkUncertain records that messages of a queue were deleted without a result.
func (t *Table) MarkUncertain(name string) { t.horizons.raise(name, t.Clock.Wall+clockSkew) }

// MarkAllUncertain is like MarkUncertain for all queues.
func (t *Table) MarkAllUncertain() { t.horizons.all = t.Clock.Wall + clockSkew }

// horizons holds, for each queue, the latest publish time of a message that may have finished without a kept result. A
// remote broker cannot look up a message, but one that is newer than the horizon and has no result must be pending.
// Queues can share a slot, which only makes the horizon later.
type horizons struct {
	all     int64
	byQueue [1024]int64
}

func (h *horizons) slot(name string) *int64 {
	return &h.byQueue[xxhash.Sum64String(name)%uint64(len(h.byQueue))]
}

func (h *horizons) raise(name string, at int64) {
	slot := h.slot(name)
	*slot = max(*slot, at)
}

func (h *horizons) precedes(name string, id protocol.MessageID) bool {
	return max(h.all, *h.slot(name)) < publishTime(id)
}

// publishTime returns the time in a message ID in Unix nanoseconds, or 0 if another program has published the message.
func publishTime(id protocol.MessageID) int64 {
	if id.Version() != 7 {
		return 0
	}
	return time.Unix(id.Time().UnixTime()).UnixNano()
}
