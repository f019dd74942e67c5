// Package tail writes messages that return from the retry and DLQ services to the end of their FIFO queue on a remote
// broker. Ledger entries are delivered before remote ones, so these messages would otherwise overtake the broker's
// backlog (docs/design/remote-brokers.md#joining-a-remote-fifo-queue). An Inserter places a message that cannot be written.
package tail

import (
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/migrate"
	"github.com/waybill-mq/waybill/services/router/internal/remote/spill"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

const (
	// pollInterval is the time between two checks of a queue that cannot be written to or awaits a confirmation.
	pollInterval = int64(100 * time.Millisecond)
	retryDelay   = int64(time.Second) // after a failed write

	// A batch is selected among a queue's first maxScanned waiting entries.
	maxScanned    = 256
	maxBatchBytes = 8 << 20
)

// Ledger is the part of ledger.Ledger that this package uses.
type Ledger interface {
	stores.Metadata
	shardhost.Loader
}

// Shard receives the entries that are delivered from the ledger.
type Shard interface {
	// IsClosed reports whether the messages of q are being discarded, because it was purged or has lost its subscriber.
	IsClosed(q *queue.Queue) bool
	// Returned adds an entry to its queue, to be delivered from the ledger.
	Returned(e *broker.Entry)
	// Insert is like Returned for an entry that has waited since joinedAt for the earlier messages of its group.
	Insert(q *queue.Queue, e *broker.Entry, joinedAt int64)
}

// Exports numbers the ledger entries of executions that are written to remote brokers. See item.Remote for its methods.
type Exports interface {
	BeginExport(entries []*broker.Entry, to *stores.Remote, write func())
	Stamp(e *broker.Entry, i broker.Import) broker.Import
	EndExport(e *broker.Entry)
}

// Appender holds ledger entries that have no position in their remote FIFO queue yet, and writes them to the
// queue's broker. It removes an entry from the ledger only after the broker has confirmed the message.
type Appender struct {
	Clock    *clock.Tick
	Ledger   Ledger
	Reader   *shardhost.Reader
	Stores   *stores.Set
	Queues   *queue.Table
	Backlog  *queue.Backlog
	Segments *migrate.Segments
	Inserter Inserter
	Exports  Exports
	Lease    shardenv.Lease
	Accounts migrate.Accounts
	Blockers queue.Blocks
	Mover    queue.Mover
	Spiller  *spill.Spiller
	Shard    Shard

	lists map[*queue.Queue]*waitList
}

// waitList holds the waiting entries of one queue.
type waitList struct {
	waiting   []*broker.Entry // in key order; may include entries that were discarded meanwhile
	held      heldEntries     // the entries that cannot be written
	redriven  []*broker.Entry // remote entries that have bypassed the queue's backlog; see hasNoTail
	replayed  []*broker.Entry // nil until recoveringGroups has searched the queue
	batch     *batch          // nil unless messages are being written
	nextCheck int64
	isFailing bool // a failure was logged, and no write has succeeded since
}

// Mark records the current time in the metadata of a message that the retry or DLQ service is transferring to the
// shard, if the message may have to be appended; see broker.TailSegment. The mark distinguishes it from spilled
// messages after a restart.
func (a *Appender) Mark(meta *broker.Meta) {
	if len(a.Stores.Remotes) == 0 || meta.FirstFailure != 0 {
		return
	}
	if a.isRemoteFIFO(a.Queues.GetOrTemporary(meta.Queue)) {
		meta.SetSegment(uint64(a.Clock.Wall))
	}
}

func isMarked(meta *broker.Meta) bool {
	tag := ledger.Key(meta.Segment())
	return tag != 0 && tag&broker.RemoteKey == 0
}

// hasNoTail reports whether a message that is written to q would bypass the backlog of its topic.
func hasNoTail(q *queue.Queue) bool {
	r := q.Remote()
	return q.Topic() != "" && r != nil && r.Info().SeparateTopicStorage
}

func (a *Appender) isRemoteFIFO(q *queue.Queue) bool {
	return q.IsRemote() && !q.IsEphemeral() && q.MayBeFIFO()
}

func (a *Appender) mustAppend(q *queue.Queue, e *broker.Entry) bool {
	if stores.IsRemote(e) || !a.isRemoteFIFO(q) || e.Unique || !queue.IsScheduled(e) || a.Blockers.IsBlocker(e) {
		return false
	}
	meta := a.Stores.Builtin.Meta(e)
	return isMarked(&meta)
}

// Join adds a due entry to q, either directly or by way of the queue's broker.
func (a *Appender) Join(q *queue.Queue, e *broker.Entry) {
	if a.mustAppend(q, e) {
		a.hold(q, e)
		return
	}
	q.Add(e)
	if l := a.lists[q]; l != nil && e.Generation == 0 && stores.IsRemote(e) {
		l.held.arrivedUntil = max(l.held.arrivedUntil, a.Inserter.joinedAt(e))
	}
	if e.Generation > 0 && stores.IsRemote(e) && q.IsFIFO() && hasNoTail(q) && queue.IsScheduled(e) && !a.Blockers.IsBlocker(e) {
		l := a.listOf(q)
		l.redriven = append(l.redriven, e)
	}
}

// Take takes over e, which is ready or recovering in q, if it has no position yet.
func (a *Appender) Take(q *queue.Queue, e *broker.Entry) {
	if a.mustAppend(q, e) {
		a.Backlog.Unlink(e)
		q.MarkFinished(e)
		a.hold(q, e)
	}
}

// OnGroupAdvanced records that a FIFO group of q may have a new first entry.
func (a *Appender) OnGroupAdvanced(q *queue.Queue, group uint64) {
	if l := a.lists[q]; l != nil && l.held.groups[group] != nil {
		l.held.changed[group] = true
	}
}

// HeldCount returns the number of q's entries that wait for earlier messages that the shard has already received.
func (a *Appender) HeldCount(q *queue.Queue) (n int64) {
	l := a.lists[q]
	if l == nil {
		return 0
	}
	for id, entries := range l.held.groups {
		_, isEmpty := q.NextOfGroup(id)
		for _, e := range entries {
			if !isEmpty && isWaiting(a.Stores, e) {
				n++
			}
		}
	}
	return n
}

// Blocks reports whether q must not deliver, because a message that is being read may have to precede its next one.
func (a *Appender) Blocks(q *queue.Queue) bool {
	l := a.lists[q]
	return l != nil && l.batch != nil && l.batch.isReading
}

// TakeRecovered passes the replayed entries of q that the shard's previous owner had not appended to the Inserter. They
// must not be written, because the broker may already hold later messages of their groups.
func (a *Appender) TakeRecovered(q *queue.Queue) {
	if !a.isRemoteFIFO(q) {
		return
	}
	var taken []*broker.Entry
	for _, e := range slices.Collect(q.RecoveringEntries()) {
		if a.mustAppend(q, e) {
			a.Backlog.Unlink(e)
			q.MarkFinished(e)
			taken = append(taken, e)
		}
	}
	if len(taken) > 0 {
		a.keep(q, a.listOf(q), taken...)
	}
}

// keep passes entries that cannot be written to the Inserter. The waiting entries of their groups follow them.
func (a *Appender) keep(q *queue.Queue, l *waitList, entries ...*broker.Entry) {
	for _, e := range entries {
		queue.MarkJoining(e)
		a.Inserter.add(q, &l.held, e)
	}
	l.waiting = slices.DeleteFunc(l.waiting, func(other *broker.Entry) bool {
		follows := l.held.groups[groupOf(q, other)] != nil
		if follows {
			a.Inserter.add(q, &l.held, other)
		}
		return follows
	})
}

func (a *Appender) listOf(q *queue.Queue) *waitList {
	if a.lists == nil {
		a.lists = make(map[*queue.Queue]*waitList)
	}
	if a.lists[q] == nil {
		a.lists[q] = &waitList{}
	}
	return a.lists[q]
}

func (a *Appender) hold(q *queue.Queue, e *broker.Entry) {
	l := a.listOf(q)
	queue.MarkJoining(e)
	a.Inserter.regroup(q, &l.held)
	if hasNoTail(q) || l.held.groups[groupOf(q, e)] != nil {
		a.Inserter.add(q, &l.held, e)
		return
	}
	if len(l.waiting) == 0 && l.batch == nil {
		l.nextCheck = 0
	}
	l.waiting = withEntry(l.waiting, e)
}

// NextDeadline returns when Tick must run next.
func (a *Appender) NextDeadline() int64 {
	next := clock.Never
	for _, l := range a.lists {
		next = min(next, l.nextCheck)
	}
	return next
}

// Tick starts the next batch of each queue, and releases the entries that no longer need to be appended.
func (a *Appender) Tick() {
	for q, l := range a.lists {
		a.transferRedriven(q, l)
		if a.mayInsert(q, l) {
			a.Inserter.insertChanged(q, &l.held)
		}
		if a.Clock.Now < l.nextCheck {
			continue
		}
		l.nextCheck = a.Clock.Now + pollInterval
		if r := q.Remote(); a.mayPoll(q, l) {
			a.Inserter.poll(q, &l.held, r, func() bool { return a.mayPoll(q, l) && q.Remote() == r })
		}
		switch {
		case l.batch != nil:
			l.batch.failIfDetached()
		case len(l.waiting)+len(l.held.groups)+len(l.redriven) == 0:
			delete(a.lists, q)
		case !a.isRemoteFIFO(q) || a.Shard.IsClosed(q) || q.HasEnded():
			delete(a.lists, q)
			a.releaseAll(q, append(l.held.all(), l.waiting...))
		case len(l.waiting) > 0 && a.Queues.RegistryLoaded && a.target(q) != nil:
			a.start(q, l)
		}
	}
}

// mayInsert reports whether l has held entries, and q delivers from its current broker or the ledger.
func (a *Appender) mayInsert(q *queue.Queue, l *waitList) bool {
	awaited := a.Segments.AwaitedBroker(q)
	return len(l.held.groups) > 0 && a.lists[q] == l && q.IsFIFO() && q.Remote() != nil && !q.IsHeld() && !a.Shard.IsClosed(q) &&
		(awaited == "" || awaited == builtin.Name)
}

// mayPoll is like mayInsert for a group that appears to be empty. During a migration, it can have parked entries.
func (a *Appender) mayPoll(q *queue.Queue, l *waitList) bool {
	return a.mayInsert(q, l) && a.Segments.AwaitedBroker(q) == ""
}

// transferRedriven moves the redriven entries into the ledger, from where they return through Take.
func (a *Appender) transferRedriven(q *queue.Queue, l *waitList) {
	if len(l.redriven) == 0 || q.IsHeld() {
		return
	}
	entries := slices.DeleteFunc(l.redriven, func(e *broker.Entry) bool {
		return queue.StateOf(e) != queue.StateReady || a.Stores.Entry(e.Key) != e
	})
	if l.redriven = nil; len(entries) > 0 && a.Segments.AwaitedBroker(q) == "" {
		a.Spiller.SpillToTail(q, entries)
	}
}

func (a *Appender) releaseAll(q *queue.Queue, entries []*broker.Entry) {
	for _, e := range entries {
		switch {
		case !isWaiting(a.Stores, e):
		case a.Segments.HasPending(q) && !a.Shard.IsClosed(q): // q has migrated to builtin, and e's key precedes the new segment
			a.Mover.DeferUntilDue(e)
		default:
			a.Shard.Returned(e)
		}
	}
}

// target returns the broker of q if a message may be written to it now, and nil otherwise.
func (a *Appender) target(q *queue.Queue) *stores.Remote {
	if q.IsHeld() || a.Queues.Draining || !a.Lease.HoldsLease() { // a remote broker accepts the writes of a former owner
		return nil
	}
	if a.Segments.HasUncommitted() {
		return nil
	}
	return q.Remote()
}

// recoveringGroups returns the groups with a replayed entry that has no position yet. A worker may be running that entry,
// so its successors must wait until the queue has recovered. Other groups must not wait, because
// new publishes would overtake their due messages.
func (a *Appender) recoveringGroups(q *queue.Queue, l *waitList) map[uint64]bool {
	if l.replayed == nil && q.IsRecovering() {
		l.replayed = []*broker.Entry{}
		for e := range q.RecoveringEntries() {
			if a.mustAppend(q, e) {
				l.replayed = append(l.replayed, e)
			}
		}
	}
	groups := make(map[uint64]bool)
	for _, e := range l.replayed {
		if queue.StateOf(e) == queue.StateRecovering && a.Stores.Entry(e.Key) == e {
			groups[groupOf(q, e)] = true
		}
	}
	return groups
}

// start reads and then writes the first waiting message of each group. A broker can refuse one message and store the
// next, so a group never has two unconfirmed messages. A queue of unknown type may be serial, and counts as one group.
func (a *Appender) start(q *queue.Queue, l *waitList) {
	var chosen, rest []*broker.Entry
	groups, size, n := a.recoveringGroups(q, l), 0, min(len(l.waiting), maxScanned)
	for _, e := range l.waiting[:n] {
		switch group := groupOf(q, e); {
		case !isWaiting(a.Stores, e):
		case groups[group] || size >= maxBatchBytes:
			rest = append(rest, e)
		default:
			chosen, groups[group], size = append(chosen, e), true, size+int(e.Size)
			queue.MarkSettled(e)
		}
	}
	l.waiting = l.waiting[n-len(rest):]
	copy(l.waiting, rest)
	if len(chosen) == 0 {
		return
	}
	l.batch = &batch{Appender: a, queue: q, list: l, open: make(map[*broker.Entry]*stores.Remote), endAdminOp: a.Accounts.BeginAdminOp(q.Name)}
	l.batch.run(chosen)
}

// batch is a set of messages of different groups that are written together.
type batch struct {
	*Appender
	queue      *queue.Queue
	list       *waitList
	open       map[*broker.Entry]*stores.Remote // the unconfirmed messages and their brokers
	stagedAt   map[*broker.Entry]ledger.Key     // see migrate.Segments.OnPublishFinished
	isReading  bool
	delay      int64 // before the next batch
	endAdminOp func(uncertain bool)
}

func (b *batch) run(entries []*broker.Entry) {
	b.isReading, b.stagedAt = true, make(map[*broker.Entry]ledger.Key)
	b.Exports.BeginExport(entries, b.queue.Remote(), func() { b.load(entries) })
}

func (b *batch) load(entries []*broker.Entry) {
	b.Reader.Load(b.Ledger, entries, func(_ int, e *broker.Entry, m *broker.Message, meta broker.Meta, _ error) {
		b.write(e, m, meta)
		if b.open[e] == nil {
			b.Exports.EndExport(e)
		}
	}, func() {
		b.isReading = false
		b.Queues.MarkDispatchable(b.queue)
		b.endIfComplete()
	})
}

func (b *batch) write(e *broker.Entry, m *broker.Message, meta broker.Meta) {
	q, r := b.queue, b.target(b.queue)
	switch {
	case b.Stores.Entry(e.Key) != e:
		return
	case m == nil, len(m.Original) > 0: // the queue reports an unreadable message, and no broker can store an edit's original
		b.keep(q, b.list, e)
		return
	case r == nil:
		b.hold(q, e)
		b.delay = max(b.delay, pollInterval)
		return
	}
	meta.Due = max(b.Stores.ReadySince(e, m), int64(meta.Segment())) // a diversion applies only to the messages that had joined their group
	b.open[e], b.stagedAt[e] = r, b.Stores.LastKey()
	q.AddStaged(1, 0)
	r.PendingPublishes++
	err := r.Store.Import(b.Exports.Stamp(e, broker.Import{
		Message: m, Meta: meta, Segment: b.Segments.PublishTag(q), Done: func(err error) { b.finish(e, err) },
		Copy: broker.MinImportCopy + uint32(e.Key%(1<<30)), // the same in a repeated write, which the store then drops
	}))
	if err != nil {
		b.finish(e, err)
	}
}

var errDetached = protocol.Errorf(protocol.CodeUnavailable, "the connection to the broker was replaced")

// failIfDetached ends the writes to a closed store, which reports no results.
func (b *batch) failIfDetached() {
	for e, r := range b.open {
		if !slices.Contains(b.Stores.Remotes, r) {
			b.finish(e, errDetached)
		}
	}
}

// finish applies the result of e's write.
func (b *batch) finish(e *broker.Entry, err error) {
	q, r := b.queue, b.open[e]
	if r == nil {
		return
	}
	delete(b.open, e)
	q.AddStaged(-1, 0)
	r.PendingPublishes--
	b.Segments.OnPublishFinished(q, b.stagedAt[e])
	switch {
	case b.Stores.Entry(e.Key) != e:
	case err == nil:
		b.list.isFailing = false
		b.Stores.Builtin.Settle(e, ledger.Moved) // e is not in its group, which may be waiting for a dead letter
		b.Queues.CountWith(e, ledger.HandoversSent)
		b.Queues.CountWith(e, ledger.HandoversReceived)
	case driver.IsPermanent(err), protocol.CodeOf(err) == protocol.CodeLimitExceeded:
		b.keep(q, b.list, e)
	default:
		if !b.list.isFailing {
			b.Queues.EntryLogger(e).Warn("failed to write a due message to its FIFO queue on the broker; retrying", "error", err)
		}
		b.list.isFailing, b.delay = true, retryDelay
		b.hold(q, e)
	}
	b.Exports.EndExport(e)
	b.endIfComplete()
}

// endIfComplete allows the next batch once the results of this one are committed. After a crash, the next owner
// therefore repeats only the latest message of a group.
func (b *batch) endIfComplete() {
	if b.isReading || len(b.open) > 0 {
		return
	}
	_ = stores.AfterCommit(b.Ledger, func() { // the deletion that it stages cannot fail
		b.endAdminOp(false)
		b.list.batch, b.list.nextCheck = nil, b.Clock.Now+b.delay
	})
}
