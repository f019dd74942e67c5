// Package item accounts for the messages of an execution that leave a router shard without an acknowledgment
// (docs/design/runs.md#failed-items).
//
// Such a message is replaced by a ledger record in the same commit. The record keeps the message's joins waiting, and
// its execution from succeeding, until the message returns or is skipped. A message on a remote broker has such a
// record from its publish on (docs/design/remote-brokers.md#runs-commit-first).
package item

import (
	"log/slog"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Table indexes the absent, failed and skipped items of one shard. It must be used on the shard's goroutine.
type Table struct {
	Log    *slog.Logger
	Ledger *ledger.Ledger
	Reader *shardhost.Reader
	Shard  Shard
	Losses Watcher
	Kept   KeptSet
	Idle   IdleWatcher
	// Remote is set by Open.
	Remote Remote

	numbers  numbers
	groups   map[string]*group // by execution
	crowded  []*route          // see Tick
	newSkips []*ledger.Entry   // see TakeNewSkips

	// The arguments of the last call of NoteCause.
	noted      *ledger.Entry
	notedCause ledger.Counter
}

// Shard is the part of a router shard that a Table uses.
type Shard interface {
	// RunOf describes the execution of a queue. It returns the zero value if there is none.
	RunOf(queueName string) Run
	// Touch schedules a check of a queue's execution.
	Touch(queueName string)
	// BacklogChanged is called when the Counts of a queue change.
	BacklogChanged(queueName string)
	// Start resumes a queue's execution if it has failed.
	Start(queueName string)
	// NoteForeign records that a remote broker has a message of the queue for which the ledger has no record.
	NoteForeign(queueName string)
}

// Watcher finds the pending items that their brokers no longer have.
type Watcher interface {
	// Watch is called when a queue gets its first pending item.
	Watch(queueName string)
	// Suspects reports whether the pending items of a queue have been missing for some seconds.
	Suspects(queueName string) bool
}

// KeptSet holds the messages of pending items, so that they can be written again.
type KeptSet interface {
	// OnEnded is called when the deletion of a pending record is being staged.
	OnEnded(queueName string, number uint64)
	// OnRetried is called when a broker has stored a copy that it delivers at due, in Unix nanoseconds.
	OnRetried(queueName string, number uint64, due int64)
}

// IdleWatcher finds the remote queues that hold nothing.
type IdleWatcher interface {
	// Use is called when a queue gets its first pending item, and when its last one ends.
	Use(queueName string)
}

// Run describes an execution.
type Run struct {
	Started    int64 // see message.Meta.SetRun
	IsTracked  bool  // its items need records
	HasSummary bool
}

// HasOutlived reports whether a message with the given message.Meta.Run has outlived its run. Such a message can
// never run again, and so counts as skipped without a record.
func (r Run) HasOutlived(started int64) bool { return r.Started != started || r.HasSummary }

// group holds the items of one execution. Like route, it includes uncommitted changes.
type group struct {
	routes      map[string]*route // by queue name
	uncommitted int               // records, apart from those of pending items
	errors      map[ledger.Key]string
	loading     int // reads for errors
}

// route holds the items of one queue.
type route struct {
	Counts
	// records has a nil value for an uncommitted record.
	records map[protocol.MessageID]*ledger.Entry
	// shadowed holds the older records of an id, because a publisher can give one id to several messages.
	shadowed map[protocol.MessageID][]*ledger.Entry
	// skipping holds the items whose uncommitted record is a skip.
	skipping  map[protocol.MessageID]struct{}
	mergeable []*ledger.Entry
	// numbered is like records, by message.Message.Number.
	numbered map[uint64]*ledger.Entry
	meanSize int64 // see Table.MeanSize
}

// index makes e, which is nil while it is uncommitted, the record of its item.
func (r *route) index(rec *record, e *ledger.Entry) {
	if rec.isFoundByID() {
		r.put(rec.id, e)
	}
	if rec.number != 0 {
		r.numbered[rec.number] = e
	}
}

// put makes e, which is nil while it is uncommitted, the newest record of an id.
func (r *route) put(id protocol.MessageID, e *ledger.Entry) {
	if old := r.records[id]; old != nil {
		if r.shadowed == nil {
			r.shadowed = make(map[protocol.MessageID][]*ledger.Entry)
		}
		r.shadowed[id] = append(r.shadowed[id], old)
	}
	r.records[id] = e
}

// remove removes e, which is leaving the ledger. The next older record of its id, if any, takes its place.
func (r *route) remove(e *ledger.Entry) {
	older := r.shadowed[e.ID]
	for len(older) > 0 && older[len(older)-1].IsLeaving() {
		older = older[:len(older)-1]
	}
	switch last := len(older) - 1; {
	case r.records[e.ID] != e:
	case last < 0:
		delete(r.records, e.ID)
	default:
		r.records[e.ID], older = older[last], older[:last]
	}
	if len(older) == 0 {
		delete(r.shadowed, e.ID)
	} else {
		r.shadowed[e.ID] = older
	}
}

// Counts counts the items of a queue.
type Counts struct {
	Absent    int64 // in the retry service
	Scheduled int64 // the part of Absent that has had no attempt
	Pending   int64 // on remote brokers, including those that the shard is writing or has received
	Lost      int64 // the part of Failed and Skipped that is missing
	Failed    int64
	Dead      int64 // the part of Failed that was dead-lettered
	Skipped   int64
}

// Total returns the number of items that have a record.
func (c Counts) Total() int64 { return c.Absent + c.Pending + c.Failed + c.Skipped }

// with returns c plus (sign 1) or minus (sign -1) the items of a record.
func (c Counts) with(rec record, sign int64) Counts {
	n := sign * rec.items
	if rec.has(flagLost) {
		c.Lost += n
	}
	switch rec.kind {
	case ledger.RecordPending:
		c.Pending += n
	case ledger.RecordAbsence:
		c.Absent += n
		if rec.has(flagScheduled) {
			c.Scheduled += n
		}
	case ledger.RecordSkip:
		c.Skipped += n
	default:
		c.Failed += n
		if rec.has(flagDead) {
			c.Dead += n
		}
	}
	return c
}

// Open indexes the ledger's records. It must be called before any message is added or removed.
func (t *Table) Open() {
	t.groups = make(map[string]*group)
	t.numbers.open(t.Ledger)
	t.Remote = Remote{table: t, exports: make(map[*ledger.Entry]uint64), isExported: make(map[uint64]bool)}
	for e := range t.Ledger.Records() {
		if e.RecordKind().IsItem() {
			t.count(t.recordOf(e), 1)
			t.index(e)
			t.numbers.restore(e.Queue.Name, t.recordOf(e).number)
		}
	}
	t.Remote.completeAdds()
	t.Ledger.Observe(t)
}

// Counts returns the counts of a queue.
func (t *Table) Counts(queueName string) Counts {
	if r := t.routeOf(queueName); r != nil {
		return r.Counts
	}
	return Counts{}
}

// HasRecords reports whether an execution has an absent, pending, failed or skipped item.
func (t *Table) HasRecords(execution string) bool { return t.groups[execution] != nil }

// MeanSize estimates the bytes of one of a queue's messages in the retry and dlq services. It is 0 until the shard's owner has
// handed one over.
func (t *Table) MeanSize(queueName string) int64 {
	if r := t.routeOf(queueName); r != nil {
		return r.meanSize
	}
	return 0
}

// Failed returns the number of an execution's failed items.
func (t *Table) Failed(execution string) (n int64) {
	if g := t.groups[execution]; g != nil {
		for _, r := range g.routes {
			n += r.Failed
		}
	}
	return n
}

// routeOf returns the state of a queue, or nil if it has no records.
func (t *Table) routeOf(queueName string) *route {
	if g := t.groups[scope.ExecutionOf(queueName)]; g != nil {
		return g.routes[queueName]
	}
	return nil
}

// find returns the committed record of an item, or nil.
func (t *Table) find(queueName string, id protocol.MessageID) *ledger.Entry {
	if r := t.routeOf(queueName); r != nil {
		return r.records[id]
	}
	return nil
}

// count adds (sign 1) or subtracts (sign -1) a record, and returns the state of its execution and its queue.
func (t *Table) count(rec record, sign int64) (*group, *route) {
	id := scope.ExecutionOf(rec.queue)
	g := t.groups[id]
	if g == nil {
		g = &group{routes: make(map[string]*route), errors: make(map[ledger.Key]string)}
		t.groups[id] = g
	}
	r := g.routes[rec.queue]
	if r == nil {
		r = &route{records: make(map[protocol.MessageID]*ledger.Entry), skipping: make(map[protocol.MessageID]struct{}), numbered: make(map[uint64]*ledger.Entry)}
		g.routes[rec.queue] = r
	}
	hadPending := r.Pending != 0
	if rec.kind == ledger.RecordPending && !hadPending {
		t.Losses.Watch(rec.queue)
	}
	r.Counts = r.with(rec, sign)
	if hadPending != (r.Pending != 0) {
		t.Idle.Use(rec.queue)
	}
	return g, r
}

// store stages a record.
func (t *Table) store(rec record) {
	if err := t.Ledger.StoreRecord(rec.stored(), &message.Message{ID: rec.id, Membership: rec.membership, Body: []byte(rec.errorText)}); err != nil {
		t.Log.Error("failed to persist the state of an execution's item", "queue", rec.queue, "error", err)
		return
	}
	g, r := t.count(rec, 1)
	t.Shard.BacklogChanged(rec.queue)
	if rec.kind != ledger.RecordPending {
		g.uncommitted++
	}
	r.index(&rec, nil)
	if rec.kind == ledger.RecordSkip {
		r.skipping[rec.id] = struct{}{}
	}
}

// replace stages rec in place of the record e, in one commit.
func (t *Table) replace(e *ledger.Entry, rec record) {
	t.Ledger.Atomically(maxRecordSize, func() {
		t.store(rec)
		t.Ledger.DeleteRecord(e)
	})
}

// Committed must be called for each commit that concerns a record.
func (t *Table) Committed(c *ledger.Commit) {
	e := c.Entries[0]
	if c.Kind == ledger.KindAccept && e.RecordKind() == ledger.RecordNumbers {
		t.numbers.committed(e)
	}
	if c.Kind != ledger.KindAccept || !e.RecordKind().IsItem() {
		return
	}
	id := scope.ExecutionOf(e.Queue.Name)
	g := t.groups[id]
	if e.RecordKind() != ledger.RecordPending {
		g.uncommitted--
	}
	if e.Size > 0 && len(t.Ledger.RecordsOf(id, e.RecordKind())) <= protocol.MaxStatusItems {
		g.errors[e.Key] = string(c.Message.Body)
	}
	t.index(e)
}

// index adds a committed record that is already counted.
func (t *Table) index(e *ledger.Entry) {
	r, rec := t.routeOf(e.Queue.Name), t.recordOf(e)
	r.index(&rec, e)
	delete(r.skipping, e.ID)
	if e.RecordKind() == ledger.RecordSkip {
		t.newSkips = append(t.newSkips, e)
	}
	if !rec.has(flagDead) {
		t.offerForMerge(r, e)
	}
}

// forget removes a record whose deletion is being staged.
func (t *Table) forget(e *ledger.Entry) {
	rec := t.recordOf(e)
	g, r := t.count(rec, -1)
	t.Shard.BacklogChanged(rec.queue)
	if rec.kind == ledger.RecordPending {
		t.Kept.OnEnded(rec.queue, rec.number)
	}
	if r.numbered[rec.number] == e {
		delete(r.numbered, rec.number)
		t.numbers.persist(rec.queue, rec.number, rec.owner)
	}
	delete(g.errors, e.Key)
	r.remove(e)
	if r.Counts == (Counts{}) {
		delete(g.routes, e.Queue.Name)
	}
	if len(g.routes) == 0 {
		delete(t.groups, scope.ExecutionOf(e.Queue.Name))
	}
}
