package ledger

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// stage holds a ledger's uncommitted changes. Records are encoded as they are staged, directly into
// the batch that becomes a frame, the log message of one commit.
//
// An entry is a message in one queue. It is removed by a settle record when it is finished, or by a
// done record when its handover (transfer to another ledger) is complete. A tag is a caller's
// opaque value that is passed back to the ledger's owner when the change is committed.
type stage struct {
	env      env
	maxBatch int          // record bytes per commit; compaction may add as many again
	backlog  atomic.Int64 // bytes staged or being committed

	batches   []*batch          // in commit order; only the last one accepts records
	numbers   map[string]uint64 // last handover number assigned per destination
	numberGap uint64            // This many handover numbers are skipped after corrupt records were dropped.

	counts       map[string]*counters
	countsSince  time.Time // when the oldest staged count was added; zero if there is none
	serial       uint64    // number of batches created
	deleteQueues []string
	pinned       *batch   // receives all records during Ledger.Atomically
	postponed    []func() // see Ledger.AfterAtomic
	isLazy       bool     // see Ledger.Lazily
	scratch      []byte   // reused by Ledger.CheckAccept
	observers    []Observer
}

// batch holds the records of one commit.
type batch struct {
	buf          []byte // The buffer holds space for the frame header, then the encoded records.
	records      []stagedRecord
	to           []recipient // backing array for the records' recipients
	settled      [len(settleCounters)]settlementGroup
	done         []*Entry
	deltas       []counterDelta
	waiters      []func() // see Ledger.AfterCommit
	extraBytes   int      // This bounds the encoded size of the deltas and of the settling workers' details.
	serial       uint64
	eager        bool      // commit immediately because a caller is waiting
	since        time.Time // when the first lazily committed record was staged
	sealed       bool
	backlogBytes int // bytes added to stage.backlog

	lastDelta     map[string]int // 1-based position of each queue's last element of deltas[:indexedDeltas]
	indexedDeltas int
}

// settlementGroup holds the entries that are settled with the same outcome.
type settlementGroup struct {
	entries []*Entry
	tags    []any
	workers []settledBy
}

// settleCounters lists the valid outcomes of a settlement.
var settleCounters = [...]Counter{Acknowledged, Filtered, Discarded, Moved}

// counterDelta holds the increments to a queue's counters that are committed atomically with a
// batch's records.
type counterDelta struct {
	queue    string
	counts   counters
	previous int // 1-based position of the batch's previous delta of the queue, or 0; see batch.countsOf
}

// counterDeltaBytes is an upper bound on the encoded size of a counterDelta, excluding the queue
// name.
const counterDeltaBytes = 128

// stagedRecord is a record and the data needed to report it to the owner.
type stagedRecord struct {
	record
	message *message.Message // set for accept records
	entries []*Entry         // the entries that the record removes
	tags    []any            // set for settle records
	tag     any
}

const (
	// maxSettleDelay and maxLazySettlements limit how long and how many settlements without a tag,
	// for which no caller is waiting, are buffered before they trigger a commit.
	maxSettleDelay     = 50 * time.Millisecond
	maxLazySettlements = 512
	// maxCountDelay limits how long counter increments are buffered before they trigger a commit.
	maxCountDelay = time.Second
)

func newStage(e env, maxBatch int) *stage {
	return &stage{env: e, maxBatch: maxBatch, numbers: map[string]uint64{}, counts: map[string]*counters{}}
}

func (s *stage) empty() bool {
	return len(s.batches) == 0 && s.countsSince.IsZero() && len(s.deleteQueues) == 0
}

// batchFor returns a batch with space for n more bytes, starting a new one if needed.
func (s *stage) batchFor(n int) *batch {
	if s.pinned != nil {
		return s.pinned
	}
	if k := len(s.batches); k > 0 {
		b := s.batches[k-1]
		if !b.sealed && (b.length()+n <= s.maxBatch || b.length() == 0) {
			return b
		}
	}
	return s.begin()
}

// begin appends a new batch and returns it.
func (s *stage) begin() *batch {
	b := newBatch()
	s.serial++
	b.serial = s.serial
	s.batches = append(s.batches, b)
	return b
}

// keys returns the number of settled and done entries in the batch.
func (b *batch) keys() int {
	n := len(b.done)
	for i := range b.settled {
		n += len(b.settled[i].entries)
	}
	return n
}

// length estimates the encoded size of the batch.
func (b *batch) length() int {
	return len(b.buf) - headroom + keyBytes*b.keys() + b.extraBytes
}

// batchPool recycles batches across all ledgers.
var batchPool sync.Pool

func newBatch() *batch {
	if b, ok := batchPool.Get().(*batch); ok {
		return b
	}
	return &batch{buf: make([]byte, headroom, 16<<10)}
}

// reuse returns the batch to the pool after its commit is applied.
func (b *batch) reuse() {
	clear(b.records)
	clear(b.to)
	clear(b.done)
	clear(b.deltas)
	clear(b.lastDelta)
	kept := batch{
		buf: b.buf[:headroom], records: b.records[:0], to: b.to[:0], done: b.done[:0], deltas: b.deltas[:0], lastDelta: b.lastDelta,
	}
	for i, s := range b.settled {
		clear(s.entries)
		clear(s.tags)
		clear(s.workers)
		kept.settled[i] = settlementGroup{s.entries[:0], s.tags[:0], s.workers[:0]}
	}
	*b = kept
	batchPool.Put(b)
}

// add registers a record that has been encoded into b.buf from offset before on.
func (s *stage) add(b *batch, r stagedRecord, before int) {
	b.records = append(b.records, r)
	if !s.isLazy {
		b.eager = true
	} else if b.since.IsZero() {
		b.since = s.env.now()
	}
	b.backlogBytes += len(b.buf) - before
	s.backlog.Add(int64(len(b.buf) - before))
}

func (s *stage) accept(m *message.Message, metas []message.Meta, o *origin, dedup *DedupKey, tag any) error {
	return s.acceptReplacing(nil, m, metas, o, dedup, tag)
}

// acceptReplacing stages an accept record that also removes the entry old, unless old is nil.
func (s *stage) acceptReplacing(old *Entry, m *message.Message, metas []message.Meta, o *origin, dedup *DedupKey, tag any) error {
	brief := m.Summarize()
	n, err := s.acceptSize(m, brief.Size, metas)
	if err != nil {
		return err
	}
	b := s.batchFor(n)
	before := len(b.buf)
	to := b.recipients(len(metas))
	for i := range metas {
		to[i].meta = metas[i]
	}
	r := stagedRecord{kind: KindAccept, Summary: brief, to: to, origin: o, dedup: dedup, message: m, tag: tag}
	if old != nil {
		r.key, r.entries = old.Key, []*Entry{old}
	}
	b.buf = appendAccept(b.buf, m, metas, o, dedup, r.key)
	s.add(b, r, before)
	s.notifyEntering(b, m, to)
	return nil
}

// acceptSize returns an upper bound on the size of the accept record for m, whose Size is size.
func (s *stage) acceptSize(m *message.Message, size uint32, metas []message.Meta) (int, error) {
	if len(metas) == 0 || len(metas) > maxRecipients {
		return 0, protocol.Errorf(protocol.CodeLimitExceeded, "message has %d recipient queues, want 1 to %d", len(metas), maxRecipients)
	}
	n := int(size) + acceptBytes*(1+len(m.Headers)) + len(m.Group) + len(m.Publisher) + len(m.History) + len(m.Extra) + len(m.ParentRoute)
	for i := range metas {
		n += metas[i].MaxEncodedSize()
	}
	if limit := maxMessageInBatch(s.maxBatch); n > limit {
		return 0, protocol.Errorf(protocol.CodePayloadTooLarge, "message of %d bytes including headers exceeds the commit limit of %d bytes", n, limit)
	}
	return n, nil
}

// acceptBytes is an upper bound on the encoding overhead of a message and of each header.
const acceptBytes = 96

func (b *batch) recipients(n int) []recipient {
	k := len(b.to)
	for range n {
		b.to = append(b.to, recipient{})
	}
	return b.to[k : k+n : k+n]
}

// number assigns the next handover number for dest.
func (s *stage) number(dest string) uint64 {
	n, ok := s.numbers[dest]
	if !ok {
		n = s.numberGap
	}
	s.numbers[dest] = n + 1
	return n + 1
}

// ownGroup returns the message group that was set for this entry alone in its Meta.Group, or 0 if
// the entry uses the group of its message.
func (e *Entry) ownGroup() uint64 {
	if e.flags.has(flagGroupOverride) {
		return e.Group
	}
	return 0
}

func (s *stage) addRecord(r *record, tag any) { s.addRecordTo(s.batchForRecord(r), r, tag) }

func (s *stage) batchForRecord(r *record) *batch {
	n := acceptBytes + len(r.dest) + len(r.name) + len(r.value)
	if r.meta != nil {
		n += r.meta.MaxEncodedSize()
	}
	return s.batchFor(n)
}

func (s *stage) addRecordTo(b *batch, r *record, tag any) {
	before := len(b.buf)
	b.buf = appendRecord(b.buf, r)
	s.add(b, stagedRecord{record: *r, tag: tag}, before)
}

func (b *batch) count(q *Queue, c Counter) {
	if q.deltaBatch != b.serial {
		q.deltaBatch, q.deltaIndex = b.serial, len(b.deltas)
		b.deltas = append(b.deltas, counterDelta{queue: q.Name})
		b.extraBytes += counterDeltaBytes + len(q.Name)
	}
	b.deltas[q.deltaIndex].counts[c]++
}

// lazyBatch returns a batch with space for the key of one more removed entry and starts the batch's
// commit timer.
func (s *stage) lazyBatch() *batch {
	b := s.batchFor(keyBytes)
	if b.since.IsZero() {
		b.since = s.env.now()
	}
	return b
}

// keyBytes is an upper bound on the encoded size of a key.
const keyBytes = 10

// addDone stages the removal of an entry whose handover the destination ledger has accepted.
func (s *stage) addDone(e *Entry) {
	b := s.lazyBatch()
	b.done = append(b.done, e)
	b.eager = b.eager || b.keys() >= maxLazySettlements
}

// stagedCounters returns the queue's staged increments and starts their commit timer.
func (s *stage) stagedCounters(queue string) *counters {
	k := s.counts[queue]
	if k == nil {
		k = &counters{}
		s.counts[queue] = k
	}
	if s.countsSince.IsZero() {
		s.countsSince = s.env.now()
	}
	return k
}

// seal closes a batch and encodes its buffered settlements and counter increments as records.
func (s *stage) seal(b *batch) {
	if b.sealed {
		return
	}
	b.sealed = true
	for i, group := range b.settled {
		b.sealKeys(KindSettle, settleCounters[i], group)
	}
	b.sealKeys(KindDone, 0, settlementGroup{entries: b.done})
	for i := range b.deltas {
		b.sealCount(b.deltas[i].queue, &b.deltas[i].counts)
	}
	s.sealCounts(b)
}

func (b *batch) sealCount(queue string, counts *counters) {
	r := record{kind: kindCounts, name: queue, counts: counts}
	b.buf = appendRecord(b.buf, &r)
	b.records = append(b.records, stagedRecord{record: r})
}

// sealCounts moves the pending increments of per-queue counters, which Ledger.Count collects, into b.
// Increments that do not fit are left for the next commit.
func (s *stage) sealCounts(b *batch) {
	limit := min(len(b.buf)+s.maxBatch/4, 2*s.maxBatch)
	for name, c := range s.counts {
		if len(b.buf)+len(name)+acceptBytes+10*int(NumCounters) > limit {
			return
		}
		b.sealCount(name, c)
		b.deltas = append(b.deltas, counterDelta{queue: name, counts: *c})
		delete(s.counts, name)
	}
	s.countsSince = time.Time{}
}

func (b *batch) sealKeys(kind Kind, finalState Counter, s settlementGroup) {
	if len(s.entries) == 0 {
		return
	}
	keys := make([]Key, len(s.entries))
	for i, e := range s.entries {
		keys[i] = e.Key
	}
	r := record{kind: kind, keys: keys, finalState: finalState, settlement: newSettlementInfo(s.workers)}
	b.buf = appendRecord(b.buf, &r)
	b.records = append(b.records, stagedRecord{record: r, entries: s.entries, tags: s.tags})
}

// tags returns the tags of all staged records, excluding the commit in progress, and of the duplicates
// that wait for them.
func (s *stage) tags(waiting map[DedupKey][]any) []any {
	var tags []any
	add := func(tag any) {
		if tag != nil {
			tags = append(tags, tag)
		}
	}
	for _, b := range s.batches {
		for i := range b.records {
			r := &b.records[i]
			add(r.tag)
			if r.dedup != nil {
				tags = append(tags, waiting[*r.dedup]...)
			}
		}
		for i := range b.settled {
			for _, tag := range b.settled[i].tags {
				add(tag)
			}
		}
	}
	return tags
}
