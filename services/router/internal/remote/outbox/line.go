package outbox

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// line holds the unconfirmed messages of one queue.
type line struct {
	*Outbox
	queue *queue.Queue
	all   map[*outgoing]struct{}
	bytes int64

	waiting []*outgoing // the next messages to write; may include finished ones
	// behind has a key for each FIFO group with a write that would be repeated after a refusal. A broker can refuse one
	// message and store the next, so the group's later messages wait here.
	behind  map[string][]*outgoing
	writing int
	// refused holds the messages that lead their FIFO group and that the broker has refused for good; see mayEnterLedger.
	refused  []*outgoing
	rewrites int // the messages in all that a broker has confirmed before

	err         error // of the latest failed write, until one succeeds
	retryAt     int64
	mustRewind  bool // a write has failed, so writing restarts with the oldest message
	isLoading   bool
	isScheduled bool

	withdrawals int   // uncommitted; see withdraw
	refusal     error // their cause
}

// outgoing is a committed message.
type outgoing struct {
	record    *ledger.Entry
	message   *message.Message      // nil unless it is in memory
	publisher queue.OutboxPublisher // nil once it has its result
	seq       uint64
	stagedAt  ledger.Key
	writingTo *stores.Remote // nil unless a write is in progress
	group     string         // its key in line.behind, if leads is set
	leads     bool
	refusal   error // of an earlier message; it also applies to this one if that may be withdrawn

	kept      *kept  // nil unless the KeptSet has the message
	copy      uint32 // the kept.copy of the latest write
	isRewrite bool   // a broker has confirmed it before
	isRefused bool   // see driver.IsPermanent
}

func (out *outgoing) number() uint64 { return uint64(out.record.Due) }

func (out *outgoing) mayWithdraw() (ok bool) {
	if out.publisher != nil {
		_, ok = out.publisher.MayWithdraw()
	}
	return ok
}

// reply passes a result to the publisher, unless it already has one.
func (out *outgoing) reply(err error) {
	if from := out.publisher; from != nil {
		out.publisher = nil
		from.Finish(broker.Receipt{Seq: out.seq, ID: out.record.ID}, err)
	}
}

func (l *line) add(out *outgoing) {
	if out.kept != nil {
		out.kept.write = out
	}
	if out.isRewrite {
		l.rewrites++
	}
	l.newest = max(l.newest, out.record.Key)
	l.all[out], l.waiting = struct{}{}, append(l.waiting, out)
	l.bytes += int64(out.record.Size)
	l.queue.AddStaged(1, int64(out.record.Size))
	l.schedule()
}

// remove deletes out's record, and ends its writes.
func (l *line) remove(out *outgoing) {
	l.Kept.forget(out.kept)
	l.Ledger.DeleteRecord(out.record)
	l.finish(out)
}

// countPublished counts out in the commit that ends its first write.
func (l *line) countPublished(out *outgoing) {
	if !out.isRewrite {
		l.Ledger.CountWith(out.record.Queue, ledger.Published)
	}
}

// finish ends the writes of out.
func (l *line) finish(out *outgoing) {
	if out.isRewrite {
		l.rewrites--
	}
	delete(l.all, out)
	l.setBody(out, nil)
	l.bytes -= int64(out.record.Size)
	l.queue.AddStaged(-1, -int64(out.record.Size))
	l.Segments.OnPublishFinished(l.queue, out.stagedAt)
	l.release(out)
	l.schedule()
}

// release lets the next message of out's group be written.
func (l *line) release(out *outgoing) {
	if !out.leads {
		return
	}
	out.leads = false
	rest := l.behind[out.group]
	for len(rest) > 0 && rest[0].record.IsLeaving() {
		rest = rest[1:]
	}
	if len(rest) == 0 {
		delete(l.behind, out.group)
		return
	}
	rest[0].leads, l.behind[out.group], l.waiting = true, rest[1:], append(l.waiting, rest[0])
}

func (l *line) schedule() {
	if !l.isScheduled {
		l.isScheduled = true
		l.due.Set(l, max(l.Clock.Now, l.retryAt))
	}
}

func (l *line) pause(d time.Duration) {
	l.retryAt, l.isScheduled = l.Clock.Now+int64(d), false
	l.schedule()
}

// isNeeded reports whether no copy of out has finished yet.
func (l *line) isNeeded(out *outgoing) bool {
	return out.number() == 0 || l.Items.IsPending(l.queue.Name, out.number())
}

// advance handles up to limit waiting messages, and returns their number.
func (l *line) advance(limit int) (n int) {
	if len(l.all)+l.withdrawals == 0 && !l.isLoading {
		if l.lines[l.queue] == l { // a commit can schedule a line that was already replaced
			delete(l.lines, l.queue)
		}
		return 0
	}
	if l.mustRewind && l.writing == 0 {
		l.rewind()
	}
	l.resumeRefused()
	if len(l.waiting) > 0 && !l.mayWrite() {
		l.pause(retryDelay / 10)
		return 0
	}
	// After a failure, a single write finds out whether the broker accepts messages again.
	for ; len(l.waiting) > 0 && !l.mustRewind && !l.isLoading && (l.err == nil || l.writing == 0); n++ {
		out := l.waiting[0]
		switch {
		case n == limit:
			l.schedule()
			return n
		case l.Items.IsCommitting(l.queue.Name, out.number()):
			l.Ledger.AfterCommit(l.schedule)
			return n
		case out.message == nil && !out.record.IsLeaving():
			l.load()
		default:
			l.waiting[0], l.waiting = nil, l.waiting[1:]
			l.write(out)
		}
	}
	return n
}

func (l *line) mayWrite() bool {
	return !l.Segments.HasUncommitted() && l.Lease.HoldsLease() // a remote broker accepts the writes of a former owner
}

func (l *line) rewind() {
	l.waiting = slices.SortedFunc(maps.Keys(l.all), func(a, b *outgoing) int { return cmp.Compare(a.record.Key, b.record.Key) })
	for _, out := range l.waiting {
		out.leads = false
	}
	clear(l.behind)
	l.refused, l.mustRewind = nil, false
}

// load reads the next bodies from the log.
func (l *line) load() {
	var batch []*outgoing
	var records []*ledger.Entry
	size := uint32(0)
	for _, out := range l.waiting[:min(len(l.waiting), shardhost.StepSize)] {
		if out.message == nil && !out.record.IsLeaving() && size < maxLoadBytes {
			batch, records, size = append(batch, out), append(records, out.record), size+out.record.Size
		}
	}
	l.isLoading = true
	l.Reader.Load(l.Ledger, records, func(i int, e *ledger.Entry, m *message.Message, _ message.Meta, err error) {
		switch out := batch[i]; {
		case e.IsLeaving():
		case m == nil:
			l.fail(protocol.Errorf(protocol.CodeInternal, "failed to read message %s: %v", e.ID, err))
		default:
			m.Number = out.number()
			l.setBody(out, m)
		}
	}, func() {
		l.isLoading = false
		l.schedule()
	})
}

// write passes out to the current store of its queue, unless it must wait for its group or is no longer needed.
func (l *line) write(out *outgoing) {
	switch r := l.queue.Remote(); {
	case out.record.IsLeaving():
	case !l.isNeeded(out):
		l.confirm(out)
	case l.queue.HasEnded():
		l.discard(out)
	case out.refusal != nil && out.mayWithdraw():
		l.withdraw(out, out.refusal)
	case !l.claimGroup(out):
	case out.isRefused && r != nil && !l.mayEnterLedger(out):
		l.refused = append(l.refused, out)
	case out.isRefused, r == nil:
		l.storeInLedger(out)
	default:
		p := broker.Publish{Message: out.message, Queue: l.queue.Name, Segment: l.Segments.PublishTag(l.queue)}
		if out.kept != nil {
			out.copy = out.kept.copy
			p.Copy, p.IsKept = out.copy, l.keeps(r) && l.Kept.hasAmpleRoom(out.kept)
		}
		out.writingTo = r
		l.writing++
		r.PendingPublishes++
		p.Done = func(err error) {
			if out.writingTo == r {
				l.onWritten(out, err)
			}
		}
		if err := r.Store.Publish(p); err != nil {
			p.Done(err)
		} else if out.mayWithdraw() { // after a refusal, it has no position to keep
			l.release(out)
		}
	}
}

// claimGroup reports whether out is the next message of its FIFO group, if it has one. Otherwise out joins line.behind.
func (l *line) claimGroup(out *outgoing) bool {
	q := l.queue
	if out.leads || !q.IsFIFO() && (!q.MayBeFIFO() || out.message.Group == "") {
		return true
	}
	if out.group = out.message.Group; q.Policy.Serial.Value {
		out.group = ""
	}
	rest, isClaimed := l.behind[out.group]
	if isClaimed {
		rest = append(rest, out)
		if l.cachedBytes > 2*maxCachedBytes {
			l.setBody(out, nil)
		}
	}
	l.behind[out.group], out.leads = rest, !isClaimed
	return out.leads
}

// mayEnterLedger reports whether a refused message can become an entry now. An entry is delivered before the messages on
// the broker, so the earlier ones of its FIFO group must have ended. The group of an item that the KeptSet lacks is unknown.
func (l *line) mayEnterLedger(out *outgoing) bool {
	if !out.leads || out.kept == nil {
		return true
	}
	return out.kept.predecessor(l.queue) == nil && l.Items.PendingCount(l.queue.Name) <= l.Kept.Len(l.queue.Name)
}

// resumeRefused passes the refused messages that need not wait any longer to write.
func (l *line) resumeRefused() {
	l.refused = slices.DeleteFunc(l.refused, func(out *outgoing) bool {
		isReady := l.mayEnterLedger(out)
		if isReady {
			l.waiting = append(l.waiting, out)
		}
		return isReady
	})
}

// storeInLedger turns out into an entry, which ends its number. Its queue has migrated to the builtin broker, or the remote
// one has refused it for good.
func (l *line) storeInLedger(out *outgoing) {
	l.Ledger.Atomically(int(out.record.Size)+ledger.MaxMetadataSize, func() {
		if err := l.accept(out); err != nil {
			l.fail(err)
			return
		}
		l.err = nil
		l.remove(out)
		out.reply(nil)
	})
}

// accept stages the entry of storeInLedger. A message that was counted as published counts as moved from its broker.
func (l *line) accept(out *outgoing) error {
	if !out.isRewrite {
		return l.Stores.Builtin.Publish(broker.Publish{Message: out.message, Queue: l.queue.Name})
	}
	err := l.Ledger.Adopt(out.message, message.Meta{Queue: l.queue.Name, Attempt: 1}, nil, nil)
	if err == nil {
		l.Ledger.CountWith(out.record.Queue, ledger.HandoversSent)
		l.Ledger.CountWith(out.record.Queue, ledger.Moved)
	}
	return err
}

func (l *line) onWritten(out *outgoing, err error) {
	r := out.writingTo
	r.PendingPublishes--
	out.writingTo = nil
	l.writing--
	switch {
	case err == nil && out.kept != nil && l.keeps(r):
		l.err = nil
		l.keep(out)
	case err == nil:
		l.err = nil
		l.confirm(out)
	case !l.isNeeded(out): // a copy has already arrived
		l.confirm(out)
	case protocol.CodeOf(err) == protocol.CodeTimeout:
		out.reply(err)
		l.fail(err)
	case out.mayWithdraw():
		l.withdraw(out, err)
	case driver.IsPermanent(err):
		out.isRefused, l.err, l.waiting = true, nil, append(l.waiting, out)
		out.reply(nil)
		l.schedule()
	default:
		out.reply(nil)
		l.fail(err)
	}
}

// keeps reports whether the mesh keeps the messages that r has confirmed. It cannot tell a loss from their delivery to
// another program.
func (o *Outbox) keeps(r *stores.Remote) bool {
	return !r.IsShared && o.Ledger.Require(format.KeptMessages) == nil
}

// confirm deletes a message that a broker has stored, or whose item has ended.
func (l *line) confirm(out *outgoing) {
	l.remove(out)
	l.countPublished(out)
	out.reply(nil)
}

// keep is like confirm for a message that stays in the KeptSet.
func (l *line) keep(out *outgoing) {
	k := out.kept
	l.Kept.confirm(k)
	l.countPublished(out)
	l.finish(out)
	out.reply(nil)
	if out.copy != k.copy { // a rewrite was requested during the write
		l.addRewrite(k)
	}
}

func (l *line) discard(out *outgoing) {
	l.Ledger.Atomically(recordRoom, func() {
		l.cancelItem(l.queue, out.record)
		l.remove(out)
		l.countPublished(out)
		l.Ledger.CountWith(out.record.Queue, ledger.Discarded)
	})
	out.reply(nil)
}

// cancelItem stages that the message of a record is discarded.
func (o *Outbox) cancelItem(q *queue.Queue, record *ledger.Entry) {
	o.Items.Cancel(q.Name, uint64(record.Due))
	if q.HasEnded() {
		o.Results.CancelledWithExecution(q.Name, record.ID)
	} else {
		o.Results.Cancelled(q.Name, record.ID)
	}
}

// isTemporary reports whether a write that has failed with err can succeed without a change of the configuration.
func isTemporary(err error) bool {
	code := protocol.CodeOf(err)
	return code == protocol.CodeUnavailable || code == protocol.CodeTimeout || code == protocol.CodeQuotaExceeded
}

// fail pauses the line, and refuses new messages until a write succeeds.
func (l *line) fail(err error) {
	if l.err == nil {
		l.Queues.Log.Warn("failed to write committed messages to the broker; retrying", "queue", l.queue.Name, "error", err)
	}
	l.err, l.mustRewind = err, true
	if code := protocol.CodeOf(err); code != protocol.CodeUnavailable && code != protocol.CodeQuotaExceeded {
		l.err = protocol.Errorf(protocol.CodeUnavailable, "earlier messages for %s wait for its broker, and no others are stored until then: %s", l.queue.Name, protocol.AsError(err).Message)
	}
	if isTemporary(err) {
		l.pause(retryDelay + time.Duration(len(l.all))*10*time.Microsecond) // rewind takes longer for a long line
	} else {
		l.pause(invalidDelay)
	}
}

// withdraw deletes a message that the broker has refused, and passes err to its client after the commit. If the client can
// repeat the publish, the line's other publishes are refused until then, so that they do not overtake the repetition.
func (l *line) withdraw(out *outgoing, err error) {
	l.Ledger.Atomically(recordRoom, func() {
		if key, _ := out.publisher.MayWithdraw(); key != nil {
			l.Ledger.FreeDedupKey(*key)
		}
		l.Items.End(l.queue.Name, out.number())
		l.remove(out)
	})
	l.Ledger.AfterCommit(func() { out.reply(err) })
	if !isTemporary(err) || out.refusal != nil { // otherwise a steady stream of publishes would never get through
		return
	}
	l.withdrawals, l.refusal = l.withdrawals+1, err
	l.Ledger.AfterCommit(func() {
		l.withdrawals--
		l.schedule()
	})
	if l.withdrawals > 1 {
		return
	}
	for other := range l.all {
		other.refusal = err
	}
}
