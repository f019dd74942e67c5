package staging

import (
	"cmp"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/filter"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

const (
	// revisionBatchBytes and revisionBatchEntries limit the messages that a revision reads at once.
	revisionBatchBytes   = 1 << 20
	revisionBatchEntries = 1024
	// maxRevisions limits the queues that are being read at the same time.
	maxRevisions = 32
	// revisionPollInterval is the least time between two searches for revisions that can start.
	revisionPollInterval = int64(10 * time.Millisecond)
)

// BlockedGroups is the part of failure.Blocks that a Reviser uses.
type BlockedGroups interface {
	GroupOf(queueName string, id protocol.MessageID) (group uint64, found bool)
}

// Reviser applies the options group_field, priority_field, once_field and delay_ms to the messages that were published
// before their named queue or stage had them; see queue.Changes. It reads the messages that a queue holds when its
// options change or its shard opens, and revises the others when they arrive from a broker or the retry service.
type Reviser struct {
	Clock   *clock.Tick
	Loader  shardhost.Loader
	Reader  *shardhost.Reader
	Stores  *stores.Set
	Queues  *queue.Table
	Backlog *queue.Backlog
	Mover   queue.Mover
	Blocks  BlockedGroups
	Once    *OnceKeys
	// Discard settles a duplicate without failing its execution.
	Discard func(e *broker.Entry) bool

	running  map[*queue.Queue]bool
	nextPoll int64
	document filter.Document // reused to parse payloads
}

// revision is the progress of reading the messages of one queue.
type revision struct {
	queue   *queue.Queue
	unread  []*broker.Entry // in the order in which they were stored
	updates []placement
}

// placement holds the values by which a queue sorts an entry.
type placement struct {
	entry    *broker.Entry
	group    uint64
	priority uint8
}

func (p placement) apply() { p.entry.Group, p.entry.Priority = p.group, p.priority }

// Place revises the group and priority of an entry that has not joined q yet. If m is nil, or once_field needs the
// queue's keys, it requests a revision of the whole queue.
func (r *Reviser) Place(q *queue.Queue, e *broker.Entry, m *broker.Message) {
	if !r.Queues.Changes.Predates(q, e) {
		return
	}
	r.Queues.Routes.ServeNewQueues()
	lacksOptions := q.Jobs != nil && q.Jobs.Definition == nil
	if m != nil && !lacksOptions {
		r.placementOf(q, e, m).apply()
	}
	if m == nil || lacksOptions || q.Policy.OnceField != "" && !r.Once.KnowsHolders(q.Name) {
		r.Queues.Changes.RequestRevision(q)
	}
}

func (r *Reviser) placementOf(q *queue.Queue, e *broker.Entry, m *broker.Message) placement {
	p := placement{entry: e, group: message.GroupHash(m.Group), priority: e.Priority}
	payload := r.document.Input(m.Body)
	if field := r.Queues.Drains.GroupField(q, e); field != "" {
		if group := payload.Member(field); group != "" && len(group) <= protocol.MaxGroup {
			p.group = message.GroupHash(group)
		}
	}
	if group, isBlocker := r.Blocks.GroupOf(q.Name, e.ID); isBlocker {
		p.group = group
	}
	if field := q.Policy.PriorityField; field != "" && payload.Member(field) != "" {
		p.priority = publish.ParsePriority(payload.Member(field))
	}
	return p
}

// IsDuplicate reports whether e, which has the message m, must be discarded because another message has its once_field.
// Otherwise e gets that once key, unless it has one.
func (r *Reviser) IsDuplicate(q *queue.Queue, e *broker.Entry, m *broker.Message) bool {
	if q.Policy.OnceField == "" || m == nil || !r.Queues.Changes.Predates(q, e) || !r.Once.KnowsHolders(q.Name) || r.Once.MayHold(q.Name, e.ID) {
		return false
	}
	key := onceKeyOf(r.document.Input(m.Body), m.Body, q.Policy.OnceField)
	if key == "" {
		return false
	}
	if r.Once.Has(q.Name, key) {
		return !hasStarted(e)
	}
	if err := r.Once.Add(q.Name, key, m, 0, func() error { return nil }); err != nil {
		r.Queues.EntryLogger(e).Error("failed to store a once key", "error", err)
	}
	return false
}

// hasStarted reports whether a worker is known to have received e.
func hasStarted(e *broker.Entry) bool {
	return queue.StateOf(e) == queue.StateInFlight || e.Attempt > 1 || e.Generation > 0 || !queue.IsScheduled(e)
}

// Tick starts the requested revisions.
func (r *Reviser) Tick() {
	if r.Clock.Now >= r.NextDeadline() {
		r.nextPoll = r.Clock.Now + revisionPollInterval
		r.Queues.Changes.StartRevisions(r.canStart, r.start)
	}
}

// NextDeadline returns when Tick must run next.
func (r *Reviser) NextDeadline() int64 {
	if r.Queues.Changes.RequestCount() == 0 {
		return clock.Never
	}
	return r.nextPoll
}

// canStart reports whether the revision of q can start. It waits for a recovery, after which any entry may be running.
func (r *Reviser) canStart(q *queue.Queue) bool {
	return len(r.running) < maxRevisions && !r.running[q] && !q.IsRecovering() && (q.Jobs == nil || r.Queues.RegistryLoaded)
}

func (r *Reviser) start(q *queue.Queue) {
	if r.running == nil {
		r.running = make(map[*queue.Queue]bool)
	}
	r.running[q] = true
	read := func() {
		rev := &revision{queue: q}
		for e := range r.Stores.EntriesOf(q.Name) {
			if r.Queues.Changes.Predates(q, e) {
				rev.unread = append(rev.unread, e)
			}
		}
		slices.SortFunc(rev.unread, func(a, b *broker.Entry) int { return cmp.Compare(a.Key, b.Key) })
		r.readNext(rev)
	}
	if q.Policy.OnceField == "" {
		read()
	} else {
		r.Once.LoadHolders(q.Name, read)
	}
}

// readNext reads and revises the next batch of rev, or finishes it.
func (r *Reviser) readNext(rev *revision) {
	if len(rev.unread) == 0 || !r.Queues.Owns(rev.queue) {
		r.finish(rev)
		return
	}
	n := 0
	for size := 0; n < min(len(rev.unread), revisionBatchEntries) && size < revisionBatchBytes; n++ {
		size += int(rev.unread[n].Size)
	}
	batch, loaded := rev.unread[:n], make(map[*broker.Entry]*broker.Message)
	rev.unread = rev.unread[n:]
	inLog := slices.DeleteFunc(slices.Clone(batch), func(e *broker.Entry) bool { return stores.IsRemote(e) || !r.isRevisable(e) })
	r.Reader.Load(r.Loader, inLog, func(_ int, e *broker.Entry, m *broker.Message, _ broker.Meta, _ error) {
		loaded[e] = m // an unreadable message keeps its place, and is reported when it is to be delivered
	}, func() {
		for _, e := range batch {
			if !r.isRevisable(e) {
				continue
			}
			if m := cmp.Or(loaded[e], r.Stores.Of(e).Message(e)); m != nil {
				r.revise(rev, e, m)
			}
		}
		r.readNext(rev)
	})
}

// isRevisable reports whether e is in its queue, and not on its way into or out of it.
func (r *Reviser) isRevisable(e *broker.Entry) bool {
	state := queue.StateOf(e)
	return r.Stores.Entry(e.Key) == e && !e.Decided && state != queue.StateSettled && state != queue.StateJoining
}

func (r *Reviser) revise(rev *revision, e *broker.Entry, m *broker.Message) {
	q := rev.queue
	if r.IsDuplicate(q, e, m) && r.Discard(e) {
		return
	}
	due := queue.PublishTime(e) + q.Policy.DelayMs.Value*int64(time.Millisecond)
	if q.Policy.DelayMs.Value > 0 && due > r.Clock.Wall && e.Due == 0 && !stores.IsRemote(e) && isDeliverable(queue.StateOf(e)) && !hasStarted(e) {
		r.Backlog.Unlink(e)
		q.MarkFinished(e)
		r.placementOf(q, e, m).apply()
		e.Due = due
		r.Mover.DeferUntilDue(e)
		return
	}
	// The messages behind a dead letter stay in the group that it blocks.
	if p := r.placementOf(q, e, m); (p.group != e.Group || p.priority != e.Priority) && !q.IsInBlockedGroup(e) {
		rev.updates = append(rev.updates, p)
	}
}

// finish sorts the queue of rev by its new groups and priorities.
func (r *Reviser) finish(rev *revision) {
	q := rev.queue
	if q.Hold() == queue.HoldTransfer { // the ledger's copies will have the old groups
		r.Queues.AfterTransfer(q, func() {
			r.Queues.Changes.RequestRevision(q)
			r.finish(rev)
		})
		return
	}
	delete(r.running, q)
	if !r.Queues.Owns(q) {
		return
	}
	var update func()
	if len(rev.updates) > 0 {
		update = func() {
			for _, p := range rev.updates {
				if r.isRevisable(p.entry) {
					p.apply()
				}
			}
		}
	}
	q.EndRevision(update)
}
