package ledger

import (
	"bytes"
	"math"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// state is the result of applying a ledger's records. apply depends only on the state and the
// record, never on a clock or I/O, so replay reproduces the writer's state exactly.
//
// Records are numbered by ordinals and stored in frames, one log message per commit. An entry is a
// message in one queue, and its Meta is its delivery state. An entry is decided once its handover
// (transfer to another ledger) has started.
//
// Live state pins the frame that stores it, which prevents the frame's truncation, until compaction
// rewrites that state completely in a later frame. Replaying from the oldest pinned frame (the low
// watermark) therefore yields the same state as replaying the whole log.
type state struct {
	epoch       uint64
	epochTime   int64  // of the epoch's first frame, in Unix nanoseconds
	last        uint64 // ordinal of the newest record
	seq         uint64 // sequence of the newest frame
	time        int64  // time of the newest frame
	clock       logClock
	entries     entryIndex
	results     results
	records     executionRecords
	joins       keyMap[joinNumbers] // see Ledger.Membership
	extras      keyMap[[]byte]      // Meta.Extra of entries that have it
	histories   historyCache
	refused     keyMap[int64]      // Meta.IncompatibleSince of entries that have it
	traced      keyMap[traceState] // entries that have Meta.Spans
	returned    keyMap[int64]      // see Ledger.ReturnedAt
	expiries    keyMap[int64]      // see Ledger.Expiry
	endJobs     keyMap[string]     // see Ledger.EndJob
	queues      map[string]*Queue
	byExecution map[string][]*Queue
	accounts    accounts
	metadata    metadataTable
	senders     map[string]*sender
	receivers   map[string]*receiver
	secret      secret
	dedup       dedupIndex
	frames      frames
	tables      map[*frame][]table // the parts of the state (see table) stored in each frame
	messages    int64
	plain       int64      // the part of messages that has flagPlain
	bytes       int64      // size of all live messages
	weight      int64      // approximate size of the live state that counts toward quotas
	details     int64      // sum of the entries' detailSize
	loggedSize  uint64     // liveSize in the newest frame's header
	classifier  Classifier // may be nil

	metadataBytes int64 // size of the metadata keys and values
	retainedBytes int64 // see Ledger.RetainedBytes
	endJobMemory  int64 // estimated memory of the entries' on_end jobs
	uniqueMemory  int64 // estimated memory of the entries' unique keys

	charged wire.Usage // see Ledger.Charge

	indexesQueues bool // see indexQueues

	// The following fields are valid while a frame is being applied.
	frame   *frame
	ordinal uint64 // ordinal of the current record
	index   uint32 // index of the current record in the frame
	touched []*Entry
}

// table is a part of the state that compaction rewrites from memory as a single record.
type table interface {
	pinned() *frame
	record() record
}

// Approximate storage overhead per live object, in bytes.
const (
	weightEntry  = 120
	weightQueue  = 80
	weightTraced = 64
)

func newState() *state {
	return &state{
		results:     results{queues: map[string]*Queue{}},
		records:     newExecutionRecords(),
		queues:      map[string]*Queue{},
		byExecution: map[string][]*Queue{},
		accounts:    accounts{},
		senders:     map[string]*sender{},
		receivers:   map[string]*receiver{},
		tables:      map[*frame][]table{},
	}
}

// begin starts applying a frame. The caller then calls apply for each record, followed by end.
func (s *state) begin(h *header, seq uint64) {
	s.frame = &frame{seq: seq, first: h.first}
	s.frames.push(s.frame)
	if h.epoch != s.epoch {
		s.epochTime = h.time
	}
	s.epoch, s.time, s.seq, s.loggedSize = h.epoch, h.time, seq, h.live
	s.ordinal, s.index = h.first, 0
	s.clock.observe(h)
	s.dedup.expire(h.time)
}

func (s *state) end() {
	s.last = s.ordinal - 1
	s.frames.trim()
}

// apply applies the next record of the current frame. Until the next call, s.touched holds the
// affected entries.
func (s *state) apply(r *record) {
	s.touched = s.touched[:0]
	switch r.kind {
	case KindAccept:
		s.accept(r)
	case kindRewrite:
		s.applyRewrite(r)
	case KindUpdate:
		s.applyUpdate(r)
	case KindDecide:
		s.decide(r)
	case KindSettle, KindDone:
		s.settle(r)
	case KindMetadata:
		s.putMetadata(r)
	case kindCounts:
		s.accounts.assignQueue(s.count(r.name, r.counts), r.owner)
	case kindDeleteQueue:
		s.applyDeleteQueue(r)
	default:
		s.applyTable(r)
	}
	s.ordinal += r.ordinals()
	s.index++
}

func (s *state) applyTable(r *record) {
	switch r.kind {
	case kindSecret:
		s.secret.value = Secret(r.value)
		s.pinTable(&s.secret.at, &s.secret)
	case kindSender:
		s.recordHandover(r.name, r.number)
	case kindReceiver:
		w := s.receiver(r.name, r.number)
		w.low, w.seen = r.number, make(map[uint64]struct{}, len(r.keys))
		for _, n := range r.keys {
			w.seen[uint64(n)] = struct{}{}
		}
		s.pinTable(&w.at, w)
	case kindCounters:
		q := s.queue(r.name)
		s.accounts.assignQueue(q, r.owner)
		q.Counters = QueueCounters{}
		q.Counters.addAll(r.counts)
		s.pinQueue(q)
	case kindDedup:
		for _, e := range r.dedupEntries {
			s.dedup.put(e, dedupGroup{int64(r.number), r.owner}, s.frame)
		}
	default: // Records that only fence out other writes (epoch and barrier) do not change the state.
	}
}

// accept creates an entry for each recipient (destination queue) of the record's message. Each
// entry's key is its ordinal. An entry that replaces another is not counted as an arrival.
func (s *state) accept(r *record) {
	for i := range r.to {
		e := newEntry(Key(s.ordinal+uint64(i)), &r.Summary)
		e.nth = uint16(i)
		s.add(e, &r.to[i].meta, r)
		s.setDetailSize(e, &r.Summary, &r.to[i].meta)
		s.setExpiry(e, &r.Summary)
		if r.key != 0 || !e.IsMessage() {
			continue
		}
		if r.origin == nil {
			e.flags |= flagAsPublished
			e.Queue.Counters.Add(Published, 1)
		} else {
			e.Queue.Counters.Add(HandoversReceived, 1)
			if e.Due == 0 && (e.Generation > 0 || !r.origin.isAdopted()) { // adoption does not reset a message's age
				s.returned.set(e.Key, s.time-s.clock.lead)
			}
		}
		s.pinCounters(e.Queue)
	}
	if r.key != 0 && s.entries.get(r.key) != nil { // absent during replay if its record was purged
		s.remove(s.entries.get(r.key))
	}
	if r.dedup != nil {
		s.dedup.put(dedupEntry{key: *r.dedup, id: r.ID, seq: s.frame.seq}, dedupGroup{bucketOf(s.time), r.Publisher}, s.frame)
	}
	if o := r.origin; o != nil && !o.isAdopted() {
		w := s.receiver(o.sender, o.watermark)
		w.add(o.number, o.watermark)
		if w.at == nil {
			s.pinTable(&w.at, w)
		}
	}
}

func newEntry(k Key, m *message.Summary) *Entry {
	return &Entry{Key: k, ID: m.ID, Size: m.Size, Group: m.Group, Priority: m.Priority, publisher: m.Publisher}
}

// add inserts a new entry for one of the recipients of r.
func (s *state) add(e *Entry, meta *message.Meta, r *record) {
	if meta.FinalState != 0 {
		s.addResult(e, &r.Summary, meta)
		return
	}
	if meta.RecordKind != 0 {
		s.addRecord(e, meta)
		s.setMembership(e, r.Membership)
		return
	}
	if meta.Owner != 0 {
		e.publisher = meta.Owner
		e.flags |= flagOwnerOverride
	}
	s.setMembership(e, r.Membership)
	s.entries.put(e)
	s.messages++
	if isPlain(&r.Summary, meta) {
		e.flags |= flagPlain
		s.plain++
	}
	s.weight += weightEntry
	s.setMeta(e, meta)
	e.setFunction(r.Function)
	s.addEndJob(e, &r.Summary)
	if s.classifier != nil {
		e.SetOwnerState(s.classifier.Classify(meta, r.Function))
	}
	s.accounts.addEntry(e)
	s.pinEntry(e)
	s.addSize(e, len(r.to))
	s.touched = append(s.touched, e)
}

// addSize adds the size of a pinned entry's message to the totals, once per record.
func (s *state) addSize(e *Entry, recipients int) {
	e.flags &^= flagSharedBody
	if recipients > 1 {
		e.flags |= flagSharedBody
		if e.at.bodies == nil {
			e.at.bodies = map[uint32]int{}
		}
		e.at.bodies[e.index]++
		if e.at.bodies[e.index] > 1 {
			return
		}
	}
	s.bytes += int64(e.Size)
	s.weight += int64(e.Size)
}

// removeSize reverses addSize. It must be called before the entry's position changes.
func (s *state) removeSize(e *Entry) {
	if e.flags.has(flagSharedBody) {
		e.at.bodies[e.index]--
		if e.at.bodies[e.index] > 0 {
			return
		}
		delete(e.at.bodies, e.index)
	}
	s.bytes -= int64(e.Size)
	s.weight -= int64(e.Size)
}

// setDetailSize records the size of the variable fields other than headers and body in the record that
// stores e. The history and error of a dead letter are often larger than its payload.
func (s *state) setDetailSize(e *Entry, m *message.Summary, meta *message.Meta) {
	size := int(m.History) + len(meta.History) + len(meta.Queue) + len(meta.Error) + len(meta.Source) + len(meta.Extra)
	s.chargeDetails(e, -1)
	e.detailSize = uint16(min(size, math.MaxUint16))
	s.chargeDetails(e, 1)
}

// liveSize returns the approximate size of the log after a compaction at time now. If it were less
// than half of the real size, the Compactor would rewrite the log endlessly.
func (s *state) liveSize(now int64) uint64 {
	return uint64(s.weight + s.details + s.dedup.size(now)*dedupEntryBytes)
}

// applyRewrite applies a record written by compaction, which moves existing entries to the current
// frame. It creates any entry that is missing because the record that first stored it was purged
// before replay.
func (s *state) applyRewrite(r *record) {
	for i := range r.to {
		to := &r.to[i]
		e := s.anyEntry(to.key)
		switch {
		case e == nil:
			e = newEntry(to.key, &r.Summary)
			s.add(e, &to.meta, r)
		case !e.IsMessage():
			s.pinEntry(e)
		default:
			s.setMeta(e, &to.meta)
			s.removeSize(e)
			s.pinEntry(e)
			s.addSize(e, len(r.to))
			s.touched = append(s.touched, e)
		}
		e.nth = uint16(i)
		s.setDetailSize(e, &r.Summary, &to.meta)
		s.setExpiry(e, &r.Summary)
		if to.dest != "" && !e.Decided {
			s.markDecided(e, to.dest, to.number)
		}
	}
}

func (s *state) applyUpdate(r *record) {
	if e := s.entries.get(r.key); e != nil {
		s.setMeta(e, r.meta)
		s.pinMeta(e)
		s.touched = append(s.touched, e)
	} else if e := s.records.entries.get(r.key); e != nil {
		s.changeRecordKind(e, RecordKind(r.meta.RecordKind))
	}
}

func (s *state) decide(r *record) {
	s.recordHandover(r.dest, r.number)
	q := s.queue(r.meta.Queue)
	q.Counters.Add(HandoversSent, 1)
	s.pinCounters(q)
	if e := s.entries.get(r.key); e != nil {
		s.setMeta(e, r.meta)
		s.pinMeta(e)
		s.markDecided(e, r.dest, r.number)
		s.touched = append(s.touched, e)
	}
}

func (s *state) markDecided(e *Entry, dest string, number uint64) {
	sender := s.recordHandover(dest, number)
	e.Decided = true
	s.histories.remove(e.Key) // This ledger adds no history events after the handover starts.
	e.editExtension(func(x *entryExtension) { x.handover = &handover{dest: sender.dest, number: number} })
}

// recordHandover records that a handover number was assigned for the ledger dest. The state for
// dest pins the frame that holds the highest number.
func (s *state) recordHandover(dest string, number uint64) *sender {
	t := s.senders[dest]
	if t == nil {
		t = &sender{dest: dest}
		s.senders[dest] = t
	}
	if number >= t.last {
		t.last = number
		s.pinTable(&t.at, t)
	}
	return t
}

func (s *state) receiver(name string, low uint64) *receiver {
	w := s.receivers[name]
	if w == nil {
		w = &receiver{sender: name, low: low, seen: map[uint64]struct{}{}}
		s.receivers[name] = w
	}
	return w
}

// settle removes the entries that r lists. It does not change counters: during replay an entry may
// be absent because the record that stored it was purged, and the counters must not depend on that.
func (s *state) settle(r *record) {
	for _, k := range r.keys {
		e := s.anyEntry(k)
		if e == nil {
			continue
		}
		s.remove(e)
		s.touched = append(s.touched, e)
	}
}

func (s *state) remove(e *Entry) {
	switch {
	case e.IsResult():
		s.removeResult(e)
	case e.IsRecord():
		s.removeRecord(e)
	default:
		s.removeMessage(e)
	}
	s.joins.remove(e.Key)
	e.at.unpin()
	e.at = nil
	e.flags |= flagRemoved
	s.chargeDetails(e, -1)
}

func (s *state) removeMessage(e *Entry) {
	s.removeSize(e)
	e.unpinMeta()
	s.accounts.removeEntry(e)
	e.setFunction("")
	s.leaveQueue(e)
	s.entries.remove(e.Key)
	s.unchargeKey(e)
	s.extras.remove(e.Key)
	s.returned.remove(e.Key)
	s.expiries.remove(e.Key)
	s.removeEndJob(e)
	s.refused.remove(e.Key)
	s.histories.remove(e.Key)
	s.untrace(e)
	s.messages--
	if e.flags.has(flagPlain) {
		s.plain--
	}
	s.weight -= weightEntry
}

func (s *state) putMetadata(r *record) {
	previous, previousOwner := s.metadata.get(r.name)
	s.chargeMetadata(r.name, previous, previousOwner, -1)
	s.metadata.put(r, s.frame)
	s.chargeMetadata(r.name, r.value, r.owner, 1)
	if id, ok := strings.CutPrefix(r.name, wire.ExecutionKeyPrefix); ok && r.value != nil && r.owner != previousOwner {
		for _, q := range s.byExecution[id] {
			s.accounts.assignQueue(q, r.owner)
		}
	}
}

// count adds to the counters of a queue, and returns it.
func (s *state) count(name string, add *counters) *Queue {
	q := s.queue(name)
	q.Counters.addAll(add)
	s.pinCounters(q)
	return q
}

// applyDeleteQueue deletes a queue if it is empty and adds its counters to the queue r.dest. The
// record carries the counters because the frames that stored them may be purged before replay.
func (s *state) applyDeleteQueue(r *record) {
	q := s.queues[r.name]
	if q != nil && q.Live > 0 {
		return
	}
	if r.counts != nil {
		s.accounts.claimQueue(s.count(r.dest, r.counts), r.owner)
	}
	if q == nil {
		return
	}
	if q.countersAt != nil {
		s.unpinTable(&q.countersAt)
		s.weight -= weightQueue + int64(len(q.Name))
	}
	s.accounts.removeQueue(q)
	delete(s.queues, r.name)
	s.leaveExecution(q)
}

// queue returns the named queue and creates it if needed.
func (s *state) queue(name string) *Queue {
	q := s.queues[name]
	if q == nil {
		q = &Queue{Name: name}
		s.queues[name] = q
		if id := scope.ExecutionOf(name); id != "" {
			s.accounts.assignQueue(q, s.ownerOfExecution(id))
			q.position = int32(len(s.byExecution[id]))
			s.byExecution[id] = append(s.byExecution[id], q)
		}
	}
	return q
}

// pinCounters pins the current frame for the queue's counters unless an earlier frame is already
// pinned.
func (s *state) pinCounters(q *Queue) {
	if q.countersAt == nil {
		s.pinQueue(q)
	}
}

func (s *state) pinQueue(q *Queue) {
	if q.countersAt == nil {
		s.weight += weightQueue + int64(len(q.Name))
	}
	s.pinTable(&q.countersAt, q)
}

func (s *state) setMeta(e *Entry, m *message.Meta) {
	if q := e.Queue; q == nil || q.Name != m.Queue {
		if q != nil {
			s.leaveQueue(e)
		}
		function := e.Function()
		e.setFunction("")
		e.Queue = s.queue(m.Queue)
		e.setFunction(function)
		s.enterQueue(e)
	}
	e.Due, e.Generation, e.Attempt = m.Due, m.Generation, m.Attempt
	e.SetFailures(m)
	e.flags &^= flagMetaInMemory | flagAsPublished
	if fitsInEntry(m) {
		e.flags |= flagMetaInMemory
	}
	if m.Group != 0 && !e.flags.has(flagGroupOverride) { // the Owner may have regrouped e since m was staged
		e.Group = m.Group
		e.flags |= flagGroupOverride
	}
	s.unchargeKey(e)
	if len(m.Extra) > 0 {
		s.extras.set(e.Key, bytes.Clone(m.Extra))
	} else {
		s.extras.remove(e.Key)
	}
	if m.IncompatibleSince != 0 {
		s.refused.set(e.Key, m.IncompatibleSince)
	} else {
		s.refused.remove(e.Key)
	}
	s.markUnique(e, m)
	if !e.Decided {
		s.histories.set(e.Key, m.History)
	}
	s.untrace(e)
	if m.Spans != "" {
		s.traced.set(e.Key, traceState{spans: m.Spans, lastFailure: m.LastFailure})
		s.chargeTrace(e, m.Spans, 1)
	}
}

// traceState holds the Meta fields that stay in memory for a traced entry.
type traceState struct {
	spans       string
	lastFailure int64
}

func (s *state) untrace(e *Entry) {
	if t := s.traced.get(e.Key); t.spans != "" {
		s.chargeTrace(e, t.spans, -1)
		s.traced.remove(e.Key)
	}
}

func (s *state) pin(at **frame) {
	(*at).unpin()
	s.frame.pins++
	*at = s.frame
}

func (s *state) pinTable(at **frame, t table) {
	if *at == s.frame {
		return
	}
	s.unpinTable(at)
	s.pin(at)
	s.frame.tables++
	s.tables[s.frame] = append(s.tables[s.frame], t)
}

// unpinTable releases the frame of a table. A frame can stay in the log for days, so it also drops the frame's
// references to tables that have left it, once they are a quarter of all.
func (s *state) unpinTable(at **frame) {
	f := *at
	if f == nil {
		return
	}
	*at = nil
	f.unpin()
	f.tables--
	switch {
	case f.tables == 0:
		delete(s.tables, f)
	case 4*int(f.tables) <= 3*len(s.tables[f]):
		s.tables[f] = slices.Clone(slices.DeleteFunc(s.tables[f], func(t table) bool { return t.pinned() != f }))
	}
}

// pinEntry makes the current record the source of the entry's message and Meta.
func (s *state) pinEntry(e *Entry) {
	s.pin(&e.at)
	e.index = s.index
	e.unpinMeta()
}

// pinMeta makes the current record the source of the entry's Meta.
func (s *state) pinMeta(e *Entry) {
	e.editExtension(func(x *entryExtension) {
		s.pin(&x.metaAt)
		x.metaIndex = s.index
	})
}

// intern converts b to a string. To avoid an allocation, it reuses the name of a known queue or
// destination ledger.
func (s *state) intern(b []byte) string {
	if q := s.queues[string(b)]; q != nil {
		return q.Name
	}
	if t := s.senders[string(b)]; t != nil {
		return t.dest
	}
	return string(b)
}

// fitsInEntry reports whether m can be restored from an entry without reading the log.
func fitsInEntry(m *message.Meta) bool {
	return m.LastFailure == 0 && m.Reason == "" && m.Error == "" && m.Source == "" && len(m.History) == 0 && m.Group == 0 && len(m.Extra) == 0
}

// metaOf returns the part of an entry's Meta that is in memory.
func (s *state) metaOf(e *Entry) message.Meta {
	failures := e.Failures()
	return message.Meta{
		Queue: e.Queue.Name, Generation: e.Generation, Attempt: e.Attempt,
		WorkerLost: uint32(failures.WorkerLost), Incomplete: uint32(failures.Incomplete), Snoozes: failures.Snoozes, FirstFailure: failures.FirstFailure,
		Due: e.Due, Group: e.ownGroup(), Spans: s.traced.get(e.Key).spans, History: s.histories.get(e.Key), Extra: s.extras.get(e.Key),
		IncompatibleSince: s.refused.get(e.Key), Owner: e.ownerOverride(),
	}
}
