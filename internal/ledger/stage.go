package ledger

import (
	"bytes"
	"slices"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/internal/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// stage holds the uncommitted changes. Records are encoded as they are staged, directly into the
// batch that becomes a frame.
type stage struct {
	batches    []*batch            // in commit order; only the last one accepts records
	numbers    map[string]uint64   // last handover number assigned per destination
	numberGap  uint64              // handover numbers to skip after an accepted loss
	dedup      map[DedupKey]*[]any // staged deduplication keys, with the tags of their duplicates
	duplicates []Commit            // duplicate publishes to report

	counts       map[string]*counters
	countsSince  time.Time // when the oldest staged count was added; zero if there is none
	serial       uint64    // number of batches created
	deleteQueues []string
}

// batch holds the records of one commit.
type batch struct {
	buf          []byte // headroom, then the encoded records
	records      []stagedRecord
	to           []recipient // backing array for the records' recipients
	settled      [len(settleCounters)]settlementGroup
	done         []*Entry
	deltas       []counterDelta
	extraBytes   int // upper bound on the size of the deltas and settlement info
	serial       uint64
	eager        bool      // commit immediately because a caller is waiting
	since        time.Time // when the first lazily committed record was staged
	sealed       bool
	backlogBytes int // bytes added to Ledger.backlog
}

// settlementGroup holds the entries that are settled with the same outcome.
type settlementGroup struct {
	entries []*Entry
	tags    []any
	workers []settledBy
}

// settleCounters lists the valid outcomes of a settlement.
var settleCounters = [...]Counter{Acknowledged, Filtered, Discarded}

// counterDelta holds the increments to a queue's counters that are committed atomically with a
// batch's records.
type counterDelta struct {
	queue  string
	counts counters
}

// counterDeltaBytes is an upper bound on the encoded size of a counterDelta, excluding the queue
// name.
const counterDeltaBytes = 128

// stagedRecord is a record and the data needed to report it to the owner.
type stagedRecord struct {
	record
	message *message.Message // set for accept records
	entries []*Entry         // set for settle and done records
	tags    []any            // set for settle records
	tag     any
}

const (
	// maxSettleDelay and maxLazySettlements limit how long and how many untagged settlements are
	// buffered before they trigger a commit.
	maxSettleDelay     = 50 * time.Millisecond
	maxLazySettlements = 512
	// maxCountDelay limits how long counter increments are buffered before they trigger a commit.
	maxCountDelay = time.Second
)

func (s *stage) init() {
	s.numbers = map[string]uint64{}
	s.dedup = map[DedupKey]*[]any{}
	s.counts = map[string]*counters{}
}

func (s *stage) empty() bool {
	return len(s.batches) == 0 && s.countsSince.IsZero() && len(s.deleteQueues) == 0
}

// batchFor returns a batch with space for n more bytes, starting a new one if needed.
func (l *Ledger) batchFor(n int) *batch {
	s := &l.stage
	if k := len(s.batches); k > 0 {
		b := s.batches[k-1]
		if !b.sealed && (b.length()+n <= l.maxBatch || b.length() == 0) {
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
	kept := batch{
		buf: b.buf[:headroom], records: b.records[:0], to: b.to[:0], done: b.done[:0], deltas: b.deltas[:0],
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
func (l *Ledger) add(b *batch, r stagedRecord, before int) {
	b.records = append(b.records, r)
	b.eager = true
	b.backlogBytes += len(b.buf) - before
	l.backlog.Add(int64(len(b.buf) - before))
}

// Accept stages a message with one entry for each element of metas. If dedup is not nil and the
// same key was accepted within protocol.DedupWindow, nothing is stored and Owner.Committed reports
// a duplicate.
//
// Accept returns PAYLOAD_TOO_LARGE if the message does not fit into a commit, and LIMIT_EXCEEDED if
// there are too many deduplication keys or recipients. Nothing is staged on error.
func (l *Ledger) Accept(m *message.Message, metas []message.Meta, dedup *DedupKey, tag any) error {
	return l.acceptDeduplicated(m, metas, nil, dedup, tag)
}

// Adopt is like Accept for a single queue, but for a message that was published earlier and stored
// outside the ledgers. It counts as a received handover instead of a publish.
func (l *Ledger) Adopt(m *message.Message, meta message.Meta, dedup *DedupKey, tag any) error {
	return l.acceptDeduplicated(m, []message.Meta{meta}, &origin{}, dedup, tag)
}

func (l *Ledger) acceptDeduplicated(m *message.Message, metas []message.Meta, o *origin, dedup *DedupKey, tag any) error {
	if dedup != nil && l.handleDuplicate(*dedup, tag) {
		return nil
	}
	if dedup != nil && len(l.dedup.seen)+len(l.stage.dedup) >= maxDedup {
		return protocol.Errorf(protocol.CodeLimitExceeded,
			"limit of %d deduplication IDs within %s reached; publish without %s or at a lower rate",
			maxDedup, protocol.DedupWindow, protocol.HeaderDedup)
	}
	if err := l.accept(m, metas, o, dedup, tag); err != nil {
		return err
	}
	if dedup != nil {
		l.stage.dedup[*dedup] = new([]any)
	}
	return nil
}

// IsDuplicate reports whether Accept would treat a publish with key h as a duplicate.
func (l *Ledger) IsDuplicate(h DedupKey) bool {
	_, staged := l.stage.dedup[h]
	_, known := l.dedup.find(h, max(l.time, l.env.now().UnixNano()))
	return staged || known
}

// handleDuplicate reports whether h is a known key. If so, it arranges for tag to be reported as a
// duplicate once the original is committed.
func (l *Ledger) handleDuplicate(h DedupKey, tag any) bool {
	if waiting, ok := l.stage.dedup[h]; ok {
		*waiting = append(*waiting, tag)
		return true
	}
	known, ok := l.dedup.find(h, max(l.time, l.env.now().UnixNano()))
	if ok {
		l.stage.duplicates = append(l.stage.duplicates, Commit{
			Kind: KindAccept, Duplicate: true, ID: known.id, Seq: known.seq, Tag: tag,
		})
	}
	return ok
}

func (l *Ledger) accept(m *message.Message, metas []message.Meta, o *origin, dedup *DedupKey, tag any) error {
	brief := m.Summarize()
	if len(metas) == 0 || len(metas) > maxRecipients {
		return protocol.Errorf(protocol.CodeLimitExceeded, "message has %d recipient queues, want 1 to %d", len(metas), maxRecipients)
	}
	n := int(brief.Size) + acceptBytes*(1+len(m.Headers)) + len(m.Group) + len(m.Publisher) + len(m.History) + len(m.Extra)
	for i := range metas {
		n += metas[i].MaxEncodedSize()
	}
	if limit := maxMessageInBatch(l.maxBatch); n > limit {
		return protocol.Errorf(protocol.CodePayloadTooLarge, "message of %d bytes including headers exceeds the commit limit of %d bytes", n, limit)
	}
	b := l.batchFor(n)
	before := len(b.buf)
	b.buf = appendAccept(b.buf, m, metas, o, dedup)
	to := b.recipients(len(metas))
	for i := range metas {
		to[i].meta = metas[i]
	}
	r := record{kind: KindAccept, Summary: brief, to: to, origin: o, dedup: dedup}
	l.add(b, stagedRecord{record: r, message: m, tag: tag}, before)
	return nil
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

// UpdateMeta stages a change to the entry's Meta. A nil History or Extra keeps the current value.
// It returns false if the entry is settled or decided, or if either is already staged.
func (l *Ledger) UpdateMeta(e *Entry, meta message.Meta, tag any) bool {
	if !l.isMutable(e) {
		return false
	}
	l.stageRecord(&record{kind: KindUpdate, key: e.Key, meta: l.completeMeta(e, meta)}, tag)
	return true
}

// Decide stages a handover of the entry to the ledger dest with the given Meta. Once this is
// committed, the entry must not be delivered again. The ledger retries the handover until it
// succeeds and then reports KindDone. Decide returns false if the entry is settled or decided, or
// if either is already staged.
func (l *Ledger) Decide(e *Entry, dest string, meta message.Meta, tag any) bool {
	if !l.isMutable(e) {
		return false
	}
	e.flags |= flagRemoving
	l.stageRecord(&record{
		kind: KindDecide, key: e.Key, meta: l.completeMeta(e, meta), dest: dest, number: l.stage.number(dest),
	}, tag)
	return true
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

func (l *Ledger) isMutable(e *Entry) bool {
	return !e.Decided && !e.flags.has(flagRemoving) && !e.flags.has(flagRemoved)
}

// completeMeta returns the Meta to store for e. It fills in a nil Extra or History, truncates the
// error text and keeps the entry's group.
func (l *Ledger) completeMeta(e *Entry, meta message.Meta) *message.Meta {
	if meta.Extra == nil {
		meta.Extra = l.extras[e.Key]
	}
	if meta.History == nil {
		meta.History = l.histories[e.Key]
	}
	meta.Error, meta.Group = message.Truncate(meta.Error, protocol.MaxErrorText), e.ownGroup()
	return &meta
}

// ownGroup returns the entry's Meta.Group.
func (e *Entry) ownGroup() uint64 {
	if e.flags.has(flagGroupOverride) {
		return e.Group
	}
	return 0
}

func (l *Ledger) stageRecord(r *record, tag any) {
	n := acceptBytes + len(r.dest) + len(r.name) + len(r.value)
	if r.meta != nil {
		n += r.meta.MaxEncodedSize()
	}
	b := l.batchFor(n)
	before := len(b.buf)
	b.buf = appendRecord(b.buf, r)
	l.add(b, stagedRecord{record: *r, tag: tag}, before)
}

// Settle stages the removal of the entry and increments finalState, which must be Acknowledged,
// Filtered or Discarded. With a nil tag the commit may be deferred by up to 50 ms, because losing
// the record only causes a redelivery. Settle returns false if the entry is settled or decided, or
// if either is already staged.
func (l *Ledger) Settle(e *Entry, finalState Counter, tag any) bool {
	if !l.isMutable(e) {
		return false
	}
	e.flags |= flagRemoving
	b := l.lazyBatch()
	s := &b.settled[slices.Index(settleCounters[:], finalState)]
	s.entries = append(s.entries, e)
	s.tags = append(s.tags, tag)
	s.workers = append(s.workers, settledBy{})
	b.count(e.Queue, finalState)
	b.eager = b.eager || tag != nil || b.keys() >= maxLazySettlements
	return true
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

func (b *batch) count(q *Queue, c Counter) {
	if q.deltaBatch != b.serial {
		q.deltaBatch, q.deltaIndex = b.serial, len(b.deltas)
		b.deltas = append(b.deltas, counterDelta{queue: q.Name})
		b.extraBytes += counterDeltaBytes + len(q.Name)
	}
	b.deltas[q.deltaIndex].counts[c]++
}

// lazyBatch returns a batch with space for one more key and starts its commit timer.
func (l *Ledger) lazyBatch() *batch {
	b := l.batchFor(keyBytes)
	if b.since.IsZero() {
		b.since = l.env.now()
	}
	return b
}

// keyBytes is an upper bound on the encoded size of a key.
const keyBytes = 10

// stageDone stages the removal of an entry whose handover was accepted.
func (l *Ledger) stageDone(e *Entry) {
	b := l.lazyBatch()
	b.done = append(b.done, e)
	b.eager = b.eager || b.keys() >= maxLazySettlements
}

// MaxMetadataSize limits the key and value of a metadata entry, in bytes. All metadata entries stay
// in memory.
const MaxMetadataSize = 64 << 10

// PutMetadata stages a write of a metadata entry. A nil value deletes the entry. It returns
// LIMIT_EXCEEDED if the entry is larger than MaxMetadataSize.
func (l *Ledger) PutMetadata(key string, value []byte, tag any) error {
	if n := len(key) + len(value); n > MaxMetadataSize {
		return protocol.Errorf(protocol.CodeLimitExceeded, "metadata entry of %d bytes exceeds the limit of %d bytes", n, MaxMetadataSize)
	}
	l.stageRecord(&record{kind: KindMetadata, name: key, value: bytes.Clone(value)}, tag)
	return nil
}

// Count adds n to a queue's counter. The increment is included in the next commit, which starts
// within one second.
func (l *Ledger) Count(queue string, c Counter, n uint64) {
	if n > 0 {
		l.stagedCounters(queue)[c] += n
	}
}

// CountAll is like Count for all counters of a queue.
func (l *Ledger) CountAll(queue string, counts *[NumCounters]uint64) {
	k := l.stagedCounters(queue)
	for c, n := range counts {
		k[c] += n
	}
}

// stagedCounters returns the queue's staged increments and starts their commit timer.
func (l *Ledger) stagedCounters(queue string) *counters {
	k := l.stage.counts[queue]
	if k == nil {
		k = &counters{}
		l.stage.counts[queue] = k
	}
	if l.stage.countsSince.IsZero() {
		l.stage.countsSince = l.env.now()
	}
	return k
}

// DeleteQueue stages the deletion of an empty queue. Its counters are added to the queue's
// aggregate so that totals are preserved, unless it is a diagnostic queue. The queue is kept if it
// has entries at the next commit.
func (l *Ledger) DeleteQueue(name string) {
	if q := l.queues[name]; q != nil && q.Live == 0 {
		l.stage.deleteQueues = append(l.stage.deleteQueues, name)
	}
}

// seal closes a batch and encodes its buffered settlements and counter increments as records.
func (l *Ledger) seal(b *batch) {
	if b.sealed {
		return
	}
	b.sealed = true
	for i, s := range b.settled {
		l.sealKeys(b, KindSettle, settleCounters[i], s)
	}
	l.sealKeys(b, KindDone, 0, settlementGroup{entries: b.done})
	for i := range b.deltas {
		l.sealCount(b, b.deltas[i].queue, &b.deltas[i].counts)
	}
	l.sealCounts(b)
}

func (l *Ledger) sealCount(b *batch, queue string, counts *counters) {
	r := record{kind: kindCounts, name: queue, counts: counts}
	b.buf = appendRecord(b.buf, &r)
	b.records = append(b.records, stagedRecord{record: r})
}

// sealCounts adds the increments from Count to b. Those that do not fit are left for the next
// commit.
func (l *Ledger) sealCounts(b *batch) {
	limit := len(b.buf) + l.maxBatch/4
	for name, c := range l.stage.counts {
		if len(b.buf)+len(name)+acceptBytes+10*int(NumCounters) > limit {
			return
		}
		l.sealCount(b, name, c)
		delete(l.stage.counts, name)
	}
	l.stage.countsSince = time.Time{}
}

func (l *Ledger) sealKeys(b *batch, kind Kind, finalState Counter, s settlementGroup) {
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

// tags returns the tags of all staged records, excluding the commit in progress.
func (s *stage) tags() []any {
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
			if r.dedup != nil && s.dedup[*r.dedup] != nil {
				tags = append(tags, *s.dedup[*r.dedup]...)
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
