// Package outbox writes the committed messages of executions to remote brokers (docs/design/remote-brokers.md#runs-commit-first).
//
// The ledger holds each message in a ledger.RecordOutbox until its broker confirms it. A failed write is repeated, also by
// the shard's next owner. All copies have the same number, so only one takes effect. A KeptSet then holds the message
// until its item ends, so that it can be written again if the broker loses it.
package outbox

import (
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/delivery/result"
	"github.com/waybill-mq/waybill/services/router/internal/execution/item"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/migrate"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

const (
	// retryDelay is the pause after a failed write, and invalidDelay after one that only an operator can resolve. Each
	// such write can close a channel that other publishes share.
	retryDelay   = 100 * time.Millisecond
	invalidDelay = 10 * time.Second
	// maxLineBytes is the size of a queue's messages above which it accepts no more.
	maxLineBytes = 64 << 20
	// maxCachedBytes limits the bodies that wait in a shard's memory. Others are read from the log, maxLoadBytes at a time.
	maxCachedBytes = 32 << 20
	maxLoadBytes   = 1 << 20
	// recordRoom is the room in a commit for the records of a message's item.
	recordRoom = 1 << 10
)

// Outbox holds the unconfirmed messages of one shard. It must be used on the shard's goroutine.
type Outbox struct {
	Clock    *clock.Tick
	Ledger   *ledger.Ledger
	Reader   *shardhost.Reader
	Stores   *stores.Set
	Queues   *queue.Table
	Segments *migrate.Segments
	Items    *item.Remote
	Results  *result.Table
	Lease    shardenv.Lease
	Kept     *KeptSet

	lines       map[*queue.Queue]*line
	due         clock.Alarms[*line]
	cachedBytes int64
	uncommitted int
	newest      ledger.Key
	purging     map[string]ledger.Key // by queue; see Purge
	attached    []*stores.Remote      // at the last Tick
}

// Open resumes the writes of the shard's previous owner.
func (o *Outbox) Open() {
	o.lines = make(map[*queue.Queue]*line)
	for e := range o.Ledger.Records() {
		switch kind := e.RecordKind(); {
		case kind == ledger.RecordOutbox:
			o.lineOf(e).add(&outgoing{record: e, stagedAt: o.Stores.LastKey(), kept: o.track(e)})
		case kind != ledger.RecordKept:
		case o.Items.IsPending(e.Queue.Name, uint64(e.Due)):
			o.Kept.restore(e)
			o.newest = e.Key
		default:
			o.Ledger.DeleteRecord(e)
		}
	}
}

// track adds the message of a new record to the KeptSet, unless its item has ended or has no record.
func (o *Outbox) track(record *ledger.Entry) *kept {
	name, number := record.Queue.Name, uint64(record.Due)
	if number == 0 || !o.Items.IsPending(name, number) && !o.Items.IsCommitting(name, number) {
		return nil
	}
	return o.Kept.add(record)
}

// OnEnded implements item.KeptSet.
func (o *Outbox) OnEnded(queueName string, number uint64) {
	o.Kept.forget(o.Kept.find(queueName, number))
	if l := o.lines[o.Queues.Lookup(queueName)]; l != nil && len(l.refused) > 0 {
		l.schedule()
	}
}

// OnRetried implements item.KeptSet.
func (o *Outbox) OnRetried(queueName string, number uint64, due int64) {
	if k := o.Kept.find(queueName, number); k != nil {
		k.expectedAt, k.mayBeDelayed = o.Clock.Now+max(0, due-o.Clock.Wall), true
	}
}

// Check returns UNAVAILABLE or the broker's refusal if q accepts no new message now.
func (o *Outbox) Check(q *queue.Queue) error {
	switch l := o.lines[q]; {
	case l == nil:
		return nil
	case l.withdrawals > 0:
		return l.refusal
	case l.bytes > maxLineBytes:
		return protocol.Errorf(protocol.CodeUnavailable, "%d MiB of publishes are waiting for broker confirmation; retry later", maxLineBytes>>20)
	default:
		return l.err
	}
}

// Err returns the reason that committed messages of q cannot be written, or nil.
func (o *Outbox) Err(q *queue.Queue) error {
	if l := o.lines[q]; l != nil {
		return l.err
	}
	return nil
}

// Len returns the number of q's committed messages that its broker has not confirmed. No counter includes them yet.
func (o *Outbox) Len(q *queue.Queue) int64 {
	if l := o.lines[q]; l != nil {
		return int64(len(l.all) - l.rewrites)
	}
	return 0
}

// IsFlushing reports whether q has migrated to the builtin broker, where a new message could overtake those in the outbox.
func (o *Outbox) IsFlushing(q *queue.Queue) bool {
	l := o.lines[q]
	return l != nil && !q.IsRemote() && q.MayBeFIFO() && (len(l.all) > l.writing || len(l.behind) > 0)
}

// Add stages m for the remote queue q. It must have passed Ledger.CheckAccept and must not be a duplicate. key may be nil.
func (o *Outbox) Add(q *queue.Queue, m *message.Message, size int, key *ledger.DedupKey, from queue.OutboxPublisher) (err error) {
	o.Ledger.Atomically(size+recordRoom, func() {
		o.Items.Add(q.Name, m, q.Remote())
		err = o.Ledger.StoreRecord(ledger.Record{
			Kind: ledger.RecordOutbox, Queue: q.Name, Value: int64(m.Number), Generation: uint32(message.GroupHash(m.Group)), Dedup: key, Tag: from,
		}, m)
	})
	if err == nil {
		o.uncommitted++
	}
	return err
}

// Committed must be called for each commit of a ledger.RecordOutbox.
func (o *Outbox) Committed(c *ledger.Commit) {
	from, isAdded := c.Tag.(queue.OutboxPublisher)
	if !isAdded {
		return
	}
	o.uncommitted--
	l, out := o.lineOf(c.Entries[0]), &outgoing{record: c.Entries[0], publisher: from, seq: c.Seq, kept: o.track(c.Entries[0])}
	l.add(out)
	if out.stagedAt = from.Accepted(); o.cachedBytes < maxCachedBytes {
		o.setBody(out, c.Message)
	}
	if l.withdrawals > 0 {
		out.refusal = l.refusal
	}
}

func (o *Outbox) lineOf(record *ledger.Entry) *line {
	q := o.Queues.GetOrCreate(record.Queue.Name)
	if o.lines[q] == nil {
		q.MarkRemoteState()
		o.lines[q] = &line{Outbox: o, queue: q, all: make(map[*outgoing]struct{}), behind: make(map[string][]*outgoing)}
	}
	return o.lines[q]
}

// setBody keeps m in memory for the write of out. A nil m frees that memory.
func (o *Outbox) setBody(out *outgoing, m *message.Message) {
	if out.message != nil {
		o.cachedBytes -= int64(out.record.Size)
	}
	if out.message = m; m != nil {
		o.cachedBytes += int64(out.record.Size)
	}
}

// NewestKey returns the key of the newest message that was ever in the outbox.
func (o *Outbox) NewestKey() ledger.Key { return o.newest }

// Discard discards a batch of q's messages with keys up to until, and returns their number. isDone is false if some remain,
// such as those that are being written.
func (o *Outbox) Discard(q *queue.Queue, until ledger.Key) (n int64, isDone bool) {
	l, isDone := o.lines[q], true
	if l == nil {
		return 0, true
	}
	for out := range l.all {
		switch {
		case n == shardhost.StepSize:
			return n, false
		case out.record.Key > until:
		case out.writingTo != nil, l.Items.IsCommitting(q.Name, out.number()):
			isDone = false
		case l.isNeeded(out):
			l.discard(out)
			n++
		}
	}
	return n, isDone
}

// Cancel discards the message with the given id, and returns its queue or "". isMoving means that it is being written, so
// that the caller must search again.
func (o *Outbox) Cancel(id protocol.MessageID, selects func(queueName string) bool) (queueName string, isMoving bool) {
	for q, l := range o.lines {
		if !selects(q.Name) {
			continue
		}
		for out := range l.all {
			switch {
			case out.record.ID != id:
			case l.Items.IsCommitting(q.Name, out.number()), out.writingTo != nil && l.isNeeded(out):
				return "", true
			case l.isNeeded(out):
				l.discard(out)
				return q.Name, false
			}
		}
	}
	return "", false
}

// failDetached fails the writes to closed stores, which report no results.
func (o *Outbox) failDetached() {
	if slices.Equal(o.attached, o.Stores.Remotes) {
		return
	}
	o.attached = slices.Clone(o.Stores.Remotes)
	for _, l := range o.lines {
		for out := range l.all {
			if out.writingTo != nil && !slices.Contains(o.attached, out.writingTo) {
				l.onWritten(out, protocol.Errorf(protocol.CodeTimeout, "the connection to the broker was replaced before it confirmed the message"))
			}
		}
	}
}

// Tick starts the writes that are due.
func (o *Outbox) Tick() {
	o.failDetached()
	for room := shardhost.StepSize; room > 0; room-- {
		l, isDue := o.due.TakeDue(o.Clock.Now)
		if !isDue {
			return
		}
		l.isScheduled = false
		room -= l.advance(room)
	}
}

// NextDeadline returns when Tick must run next.
func (o *Outbox) NextDeadline() int64 { return o.due.Next() }

// IsEmpty reports whether no queue has a committed message in the outbox.
func (o *Outbox) IsEmpty() bool { return len(o.lines) == 0 }

// IsIdle reports whether each message is confirmed or waits after a failed or refused write.
func (o *Outbox) IsIdle() bool {
	if o.uncommitted > 0 {
		return false
	}
	for _, l := range o.lines {
		if l.err == nil && (len(l.refused) == 0 || l.writing > 0) {
			return false
		}
	}
	return true
}
