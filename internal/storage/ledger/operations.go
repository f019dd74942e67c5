package ledger

import (
	"bytes"
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Accept stages a message (queues it for the next commit) with one entry for each element of metas.
// An entry is the message in one queue, and its Meta is its delivery state. tag is an opaque value
// that Owner.Committed receives after the commit. If dedup is not nil and the same key was accepted
// within protocol.DedupWindow, nothing is stored and Owner.Committed reports a duplicate.
//
// Accept returns PAYLOAD_TOO_LARGE if the message does not fit into a commit, and LIMIT_EXCEEDED if
// there are too many deduplication keys or queues. It returns TIMEOUT if the publish slot of dedup
// already holds a later message. Nothing is staged on error.
func (l *Ledger) Accept(m *message.Message, metas []message.Meta, dedup *DedupKey, tag any) error {
	return l.acceptDeduplicated(m, metas, nil, dedup, tag)
}

// Adopt is like Accept for a single queue, but for a message that was published earlier and stored
// outside the ledgers, such as on an external broker. The message is counted as a transfer into
// this ledger (HandoversReceived) instead of a publish.
func (l *Ledger) Adopt(m *message.Message, meta message.Meta, dedup *DedupKey, tag any) error {
	return l.acceptDeduplicated(m, []message.Meta{meta}, &origin{}, dedup, tag)
}

func (l *Ledger) acceptDeduplicated(m *message.Message, metas []message.Meta, o *origin, dedup *DedupKey, tag any) error {
	if dedup == nil {
		return l.stage.accept(m, metas, o, nil, tag)
	}
	isDuplicate, err := l.deduplicator.check(*dedup, l.stage.pinned == nil)
	if err != nil {
		return err
	}
	if isDuplicate {
		l.deduplicator.addDuplicate(*dedup, tag)
		return nil
	}
	if err := l.stage.accept(m, metas, o, dedup, tag); err != nil {
		return err
	}
	l.deduplicator.stage(*dedup)
	return nil
}

// IsDuplicate reports whether Accept would store nothing for key k because of an earlier publish.
func (l *Ledger) IsDuplicate(k DedupKey) bool {
	isDuplicate, _ := l.deduplicator.check(k, false)
	return isDuplicate
}

// FreeDedupKey stages that the committed publish with key k was withdrawn. After the commit, a repetition is stored.
func (l *Ledger) FreeDedupKey(k DedupKey) {
	_, isReused := l.deduplicator.staged[k.name]
	if s, found := l.dedup.find(k.name, l.deduplicator.now()); found && s.number == k.number && !isReused {
		l.stage.addRecord(new(s.record([]dedupEntry{{key: k}})), nil)
	}
}

// IsDedupNearlyFull reports whether three quarters of the deduplication IDs are in use.
func (l *Ledger) IsDedupNearlyFull() bool { return l.deduplicator.usedIDs() >= maxDedup/4*3 }

// CheckDedupShare returns ErrDedupFull if the user with the given message.PublisherHash holds 7/8 of the deduplication
// IDs that the other users leave.
func (l *Ledger) CheckDedupShare(owner uint32) error {
	const factor = 7
	keys := l.dedup.keysOf(owner, l.deduplicator.now())
	if keys >= factor*(maxDedup-l.deduplicator.usedIDs()) {
		return ErrDedupFull
	}
	return nil
}

// UpdateMeta stages a change to the entry's Meta. A nil History or Extra keeps the current value.
// It returns false if the entry has already been passed to Settle or Decide.
func (l *Ledger) UpdateMeta(e *Entry, meta message.Meta, tag any) bool {
	if !e.isMutable() {
		return false
	}
	l.stage.addRecord(&record{kind: KindUpdate, key: e.Key, meta: l.completeMeta(e, meta)}, tag)
	return true
}

// Replace stages a single record that removes e and stores m in a new entry of the same queue. No
// counter changes. Owner.Committed reports the new entry with KindAccept, and does not report the
// removal.
//
// Replace returns CONFLICT if e is already being removed, PAYLOAD_TOO_LARGE if m does not fit into a
// commit. Nothing is staged on error.
func (l *Ledger) Replace(e *Entry, m *message.Message, meta message.Meta, tag any) error {
	if !e.isMutable() {
		return protocol.Errorf(protocol.CodeConflict, "message %s is leaving its queue and cannot be replaced", e.ID)
	}
	meta.Queue = e.Queue.Name
	if err := l.stage.acceptReplacing(e, m, []message.Meta{*l.completeMeta(e, meta)}, nil, nil, tag); err != nil {
		return err
	}
	e.flags |= flagRemoving
	return nil
}

// Decide stages a handover, which transfers the entry to the ledger dest with the given Meta. Once
// the change is committed, the entry must not be delivered again. The ledger retries the handover
// until it succeeds and then calls Owner.Committed with KindDone. Decide returns false if the entry
// has already been passed to Settle or Decide.
func (l *Ledger) Decide(e *Entry, dest string, meta message.Meta, tag any) bool {
	if !e.isMutable() {
		return false
	}
	e.flags |= flagRemoving
	r := &record{kind: KindDecide, key: e.Key, meta: l.completeMeta(e, meta), dest: dest, number: l.stage.number(dest)}
	b := l.stage.batchForRecord(r)
	l.stage.notifyLeaving(b, e, Departure{Outcome: HandoversSent, Dest: dest, Meta: r.meta})
	l.stage.addRecordTo(b, r, tag)
	return true
}

// IsLeaving reports whether e was passed to Settle or Decide, even if that is not committed yet.
func (e *Entry) IsLeaving() bool { return !e.isMutable() }

func (e *Entry) isMutable() bool {
	return !e.Decided && !e.flags.has(flagRemoving) && !e.flags.has(flagRemoved)
}

// completeMeta returns the Meta to store for e. It fills in a nil Extra or History, truncates the
// error text and keeps the entry's FIFO message group.
func (l *Ledger) completeMeta(e *Entry, meta message.Meta) *message.Meta {
	if meta.Extra == nil {
		meta.Extra = l.extras.get(e.Key)
	}
	if meta.History == nil {
		meta.History = l.histories.get(e.Key)
	}
	meta.Error, meta.Group, meta.Owner = message.Truncate(meta.Error, protocol.MaxErrorText), e.ownGroup(), e.ownerOverride()
	return &meta
}

// Settle stages the removal of the entry and increments the counter finalState, which must be
// Acknowledged, Filtered, Discarded or Moved. With a nil tag the commit may be deferred by up to 50 ms,
// because losing the record only causes a redelivery. Settle returns false if the entry has already
// been passed to Settle or Decide.
func (l *Ledger) Settle(e *Entry, finalState Counter, tag any) bool {
	if !e.isMutable() {
		return false
	}
	l.stageRemoval(e, finalState, tag).count(e.Queue, finalState)
	e.flags |= flagSettling
	e.Queue.settling++
	return true
}

// stageRemoval adds e to a settle record, and returns the batch of that record.
func (l *Ledger) stageRemoval(e *Entry, finalState Counter, tag any) *batch {
	e.flags |= flagRemoving
	b := l.stage.lazyBatch()
	l.stage.notifyLeaving(b, e, Departure{Outcome: finalState})
	s := &b.settled[slices.Index(settleCounters[:], finalState)]
	s.entries = append(s.entries, e)
	s.tags = append(s.tags, tag)
	s.workers = append(s.workers, settledBy{})
	b.eager = b.eager || tag != nil || b.keys() >= maxLazySettlements
	return b
}

// CountWith increments a queue's counter atomically with the most recently staged record. If no
// record is staged, it behaves like Count.
func (l *Ledger) CountWith(q *Queue, c Counter) {
	if k := len(l.stage.batches); k > 0 && !l.stage.batches[k-1].sealed {
		l.stage.batches[k-1].count(q, c)
		return
	}
	l.Count(q.Name, c, 1)
}

// PutMetadata stages a write of a metadata entry. A nil value deletes the entry. It returns
// LIMIT_EXCEEDED if the entry is larger than MaxMetadataSize. Package backup must know every kind of
// key, or it refuses to reshard the mesh. If key contains the name of an execution's queue, the owner of that
// execution's record is charged for the entry.
func (l *Ledger) PutMetadata(key string, value []byte, tag any) error {
	return l.PutOwnedMetadata(l.ownerOfKey(key), key, value, tag)
}

// PutOwnedMetadata is like PutMetadata, but charges the user with the given message.PublisherHash.
func (l *Ledger) PutOwnedMetadata(owner uint32, key string, value []byte, tag any) error {
	if n := len(key) + len(value); n > MaxMetadataSize {
		return protocol.Errorf(protocol.CodeLimitExceeded, "metadata entry of %d bytes exceeds the limit of %d bytes", n, MaxMetadataSize)
	}
	return l.stageRecord(&record{kind: KindMetadata, name: key, value: bytes.Clone(value), owner: owner}, tag)
}

// stageRecord stages r, or returns UNSUPPORTED if its kind needs a higher format level than the mesh has.
// Operations that add a record kind must stage it with this method.
func (l *Ledger) stageRecord(r *record, tag any) error {
	if err := l.gate.Require(l.kinds[r.kind].feature); err != nil {
		return err
	}
	l.stage.addRecord(r, tag)
	return nil
}

// Count adds n to a queue's counter. The increment is included in the next commit, which starts
// within one second.
func (l *Ledger) Count(queue string, c Counter, n uint64) {
	if n > 0 {
		l.stage.stagedCounters(queue)[c] += n
	}
}

// CountAll is like Count for all counters of a queue.
func (l *Ledger) CountAll(queue string, counts *[NumCounters]uint64) {
	k := l.stage.stagedCounters(queue)
	for c, n := range counts {
		k[c] += n
	}
}

// DeleteQueue stages the deletion of an empty queue. To preserve totals, the queue's counters are
// added to an aggregate that holds the counters of deleted queues. The counters of a queue created
// for diagnostics are dropped instead. The queue is kept if it has entries at the next commit.
func (l *Ledger) DeleteQueue(name string) {
	if q := l.queues[name]; q != nil && q.Live == 0 {
		l.stage.deleteQueues = append(l.stage.deleteQueues, name)
	}
}

// MaxMetadataSize limits the key and value of a metadata entry, in bytes. All metadata entries stay
// in memory.
const MaxMetadataSize = 64 << 10

// Load requests the message and complete Meta of each entry. The results are passed to Owner.Loaded
// after Load returns, within the same iteration of the ledger's event loop if they are in memory.
// All loads of one iteration are batched, so that nearby parts of the log are read together.
func (l *Ledger) Load(entries ...*Entry) {
	for _, e := range entries {
		l.loader.queue = append(l.loader.queue, &loadRequest{entry: e})
	}
}
