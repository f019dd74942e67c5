package ledger

import (
	"cmp"
	"iter"
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Record describes an entry that holds state of an execution. Such an entry is logged, loaded, compacted, resharded and
// charged to a user like a message. It changes no counter, and its Queue is separate from the one that holds the
// messages of the same name, so it can outlive that queue.
type Record struct {
	Kind RecordKind
	// Queue is a scoped name in the execution.
	Queue string
	// Owner is the message.PublisherHash of the user who is charged. The default is that of the stored message.
	Owner uint32
	// Value and Generation stay in memory, as Entry.Due and Entry.Generation. Their meaning depends on Kind.
	Value      int64
	Generation uint32
	// Dedup, if set, is stored as the key of a publish. Ledger.IsDuplicate must be false for it.
	Dedup *DedupKey
	// Tag is passed to Owner.Committed. A record with a tag is committed without delay.
	Tag any
}

// RecordKind is the purpose of a Record. The values are stored on disk.
type RecordKind uint8

// The kinds of records.
const (
	RecordHeld      RecordKind = iota + 1 // the message of a waiting join
	RecordResult                          // the result of a join's member
	RecordSkipCount                       // Value is the number of items that were skipped in an inner join
	RecordAbsence                         // an item that another service holds for now
	RecordFailure                         // an item that waits for a redrive or a skip
	RecordSkip                            // a skipped item
	RecordOnce                            // a once key
	RecordInput                           // the request that started the execution
	RecordOutput                          // the result of the execution
	RecordPending                         // an item that a remote broker has or is about to get
	RecordOutbox                          // a message that a remote broker has not confirmed yet; Value is its number
	RecordNumbers                         // a range of the numbers that the execution has given to its messages
	RecordReserved                        // the room of the execution's next on_end job
	RecordSignal                          // Value is the hash of a signal's value; 0.4.0 also wrote 0, for a timeout
	RecordWait                            // the member of a join that waits for a signal
	RecordValue                           // the value of a signal that no wait has taken
	RecordEndJob                          // an on_end job that waits for the handlers of the execution; see format.HeldEndings
	RecordKept                            // a RecordOutbox that its broker has confirmed; see Ledger.KeepRecord
)

const (
	// memoryPerRecord estimates the bytes of memory per record, including the owner's index.
	memoryPerRecord = 192
	// memoryPerItem is charged for an item's record in addition to memoryPerMessage, an upper bound that covers the rest.
	// It must stay below a third of memoryPerMessage. A full queue holds three quarters of the quota, and would otherwise
	// block all other queues when its messages fail.
	memoryPerItem = 128
	// maxRecordDeletions limits the work of DeleteRecords.
	maxRecordDeletions = 4096
)

// IsItem reports whether a record of this kind stands for a message that is neither in the ledger nor acknowledged.
func (k RecordKind) IsItem() bool {
	return k == RecordAbsence || k == RecordPending || k == RecordFailure || k == RecordSkip
}

// EstimateUsage estimates the usage of one record whose headers and body have the given size.
func (k RecordKind) EstimateUsage(bytes int64) wire.Usage {
	usage := EstimateUsage(1, bytes)
	switch k {
	case RecordAbsence, RecordFailure, RecordSkip:
		usage.Memory = memoryPerItem
	case RecordHeld, RecordInput, RecordOutput, RecordOutbox, RecordKept, RecordNumbers, RecordReserved, RecordSignal, RecordWait, RecordEndJob:
		// These also pay for their owner's state.
	default:
		usage.Memory = memoryPerRecord
	}
	return usage
}

// executionRecords holds the records of a ledger.
type executionRecords struct {
	entries entryIndex
	sets    map[string]recordSets // by execution
	queues  map[string]*Queue
	memory  int64
	// keptStorage is the part of state.weight that belongs to RecordKept.
	keptStorage int64
}

func newExecutionRecords() executionRecords {
	return executionRecords{sets: map[string]recordSets{}, queues: map[string]*Queue{}}
}

// recordSet holds an execution's records of one kind. The Attempt of each entry is its index.
type recordSet struct {
	kind    RecordKind
	entries []*Entry
	usage   wire.Usage
}

// recordSets holds the records of one execution. No set is empty.
type recordSets []recordSet

// index returns the position of the set of a kind, or -1.
func (sets recordSets) index(kind RecordKind) int {
	return slices.IndexFunc(sets, func(set recordSet) bool { return set.kind == kind })
}

func (sets recordSets) entries(kind RecordKind) []*Entry {
	if i := sets.index(kind); i >= 0 {
		return sets[i].entries
	}
	return nil
}

// StoreRecord stages a record with the content m, which must not be modified afterwards. The commit may be deferred like
// that of Settle. Owner.Committed reports the new entry with KindAccept.
//
// StoreRecord returns PAYLOAD_TOO_LARGE if m does not fit into a commit. Nothing is staged on error.
func (l *Ledger) StoreRecord(r Record, m *message.Message) (err error) {
	meta := message.Meta{Queue: r.Queue, RecordKind: uint8(r.Kind), Owner: r.Owner, Due: r.Value, Generation: r.Generation}
	l.Lazily(func() { err = l.acceptDeduplicated(m, []message.Meta{meta}, nil, r.Dedup, r.Tag) })
	if r.Tag != nil {
		l.Flush()
	}
	return err
}

// KeepRecord stages that the RecordOutbox e becomes a RecordKept, without writing its content again. Such a record counts
// toward no quota, so the caller must limit them. The commit may be deferred, and is not reported to the owner. It needs
// format.KeptMessages.
func (l *Ledger) KeepRecord(e *Entry) {
	meta := message.Meta{Queue: e.Queue.Name, RecordKind: uint8(RecordKept), Owner: e.publisher, Due: e.Due, Generation: e.Generation}
	l.Lazily(func() { l.stage.addRecord(&record{kind: KindUpdate, key: e.Key, meta: &meta}, nil) })
}

// DeleteRecord stages the removal of a record, unless that was already done. Owner.Committed reports it with KindSettle.
func (l *Ledger) DeleteRecord(e *Entry) { l.DeleteResult(e) }

// DeleteRecords stages the removal of a bounded number of an execution's committed records, and reports whether it has
// any of the given kinds. To delete all, call it again after each commit.
func (l *Ledger) DeleteRecords(execution string, kinds ...RecordKind) (hadAny bool) {
	room, sets := maxRecordDeletions, l.records.sets[execution]
	for _, kind := range kinds {
		all := sets.entries(kind)
		for _, e := range all[max(0, len(all)-room):] {
			l.DeleteRecord(e)
			room--
		}
	}
	return room < maxRecordDeletions
}

// Records iterates over the committed records in the order of their creation.
func (l *Ledger) Records() iter.Seq[*Entry] { return l.records.entries.inOrder() }

// Record returns the record with key k, or nil.
func (l *Ledger) Record(k Key) *Entry { return l.records.entries.get(k) }

// RecordsOf returns an execution's committed records of one kind, in no particular order. The slice is valid until the
// next commit and must not be modified.
func (l *Ledger) RecordsOf(execution string, kind RecordKind) []*Entry {
	return l.records.sets[execution].entries(kind)
}

// RecordUsage returns the usage of an execution's committed records of the given kinds.
func (l *Ledger) RecordUsage(execution string, kinds ...RecordKind) (sum wire.Usage) {
	for _, set := range l.records.sets[execution] {
		if slices.Contains(kinds, set.kind) {
			sum = sum.Add(set.usage)
		}
	}
	return sum
}

// SharesCommit reports whether one read from the log can load both e and other.
func (e *Entry) SharesCommit(other *Entry) bool { return e.at == other.at }

// CacheRecord keeps m, the content of the record e, for Message and Load if the body cache has room.
func (l *Ledger) CacheRecord(e *Entry, m *message.Message) {
	l.bodies.attach(m, e.Size, publishOverhead, []*Entry{e})
}

// UncacheRecord reverses CacheRecord. It does nothing if e is not cached.
func (l *Ledger) UncacheRecord(e *Entry) { l.bodies.detach(e) }

// IsRecord reports whether e is a Record and not a message.
func (e *Entry) IsRecord() bool { return e.flags.has(flagRecord) }

// RecordKind returns the kind of a record, or 0 for any other entry.
func (e *Entry) RecordKind() RecordKind {
	if !e.IsRecord() {
		return 0
	}
	return RecordKind(e.OwnerTag)
}

func (s *state) addRecord(e *Entry, meta *message.Meta) {
	if e.Queue = s.records.queues[meta.Queue]; e.Queue == nil {
		e.Queue = &Queue{Name: meta.Queue}
		s.records.queues[meta.Queue] = e.Queue
	}
	e.flags, e.OwnerTag = flagRecord|flagMetaInMemory, meta.RecordKind
	e.Due, e.Generation, e.publisher = meta.Due, meta.Generation, cmp.Or(meta.Owner, e.publisher)
	s.records.entries.put(e)
	s.joinRecordSet(e)
	s.pinEntry(e)
	s.touched = append(s.touched, e)
}

// changeRecordKind applies an update of the record e.
func (s *state) changeRecordKind(e *Entry, kind RecordKind) {
	s.leaveRecordSet(e)
	e.OwnerTag = uint8(kind)
	s.joinRecordSet(e)
	s.pinMeta(e)
}

func (s *state) removeRecord(e *Entry) {
	s.leaveRecordSet(e)
	e.unpinMeta()
	s.records.entries.remove(e.Key)
	if e.Queue.Live == 0 {
		delete(s.records.queues, e.Queue.Name)
	}
}

func (s *state) joinRecordSet(e *Entry) {
	id := scope.ExecutionOf(e.Queue.Name)
	sets := s.records.sets[id]
	if sets.index(e.RecordKind()) < 0 {
		sets = append(sets, recordSet{kind: e.RecordKind()})
		s.records.sets[id] = sets
	}
	set := &sets[sets.index(e.RecordKind())]
	e.Attempt = uint32(len(set.entries))
	set.entries = append(set.entries, e)
	s.chargeRecord(e, set, 1)
}

func (s *state) leaveRecordSet(e *Entry) {
	id := scope.ExecutionOf(e.Queue.Name)
	sets := s.records.sets[id]
	i := sets.index(e.RecordKind())
	set := &sets[i]
	s.chargeRecord(e, set, -1)
	n := len(set.entries) - 1
	last := set.entries[n]
	set.entries[e.Attempt], last.Attempt = last, e.Attempt
	set.entries = slices.Delete(set.entries, n, n+1)
	switch {
	case n == 0 && len(sets) == 1:
		delete(s.records.sets, id)
	case n == 0:
		s.records.sets[id] = slices.Delete(sets, i, i+1)
	case n < cap(set.entries)/4:
		set.entries = slices.Clone(set.entries)
	}
}

func (s *state) chargeRecord(e *Entry, set *recordSet, sign int64) {
	usage := e.RecordKind().EstimateUsage(int64(e.Size))
	change := wire.Usage{Memory: sign * usage.Memory, Storage: sign * usage.Storage}
	e.Queue.Live += sign
	set.usage = set.usage.Add(change)
	s.weight += change.Storage
	if e.RecordKind() == RecordKept {
		s.records.keptStorage += change.Storage
		return
	}
	s.records.memory += change.Memory
	s.retainedBytes += sign * int64(e.Size)
	s.accounts.add(e.publisher, change)
}
