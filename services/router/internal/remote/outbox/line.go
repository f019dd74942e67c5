package outbox

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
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
	l.newest = out.record.Key
	l.all[out], l.waiting = struct{}{}, append(l.waiting, out)
	l.bytes += int64(out.record.Size)
	l.queue.AddStaged(1, int64(out.record.Size))
	l.schedule()
}

// remove deletes out's record, and increments the given counters in the same commit.
func (l *line) remove(out *outgoing, counters ...ledger.Counter) {
	l.Ledger.DeleteRecord(out.record)
	for _, c := range counters {
		l.Ledger.CountWith(out.record.Queue, c)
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
	l.mustRewind = false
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
	case r == nil:
		l.storeInLedger(out)
	default:
		out.writingTo = r
		l.writing++
		r.PendingPublishes++
		done := func(err error) {
			if out.writingTo == r {
				l.onWritten(out, err)
			}
		}
		if err := r.Store.Publish(broker.Publish{Message: out.message, Queue: l.queue.Name, Segment: l.Segments.PublishTag(l.queue), Done: done}); err != nil {
			done(err)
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

// storeInLedger turns out into an entry, which ends its number. Its queue has migrated to the builtin broker, or it is too
// large for the remote one.
func (l *line) storeInLedger(out *outgoing) {
	l.Ledger.Atomically(int(out.record.Size)+ledger.MaxMetadataSize, func() {
		if err := l.Stores.Builtin.Publish(broker.Publish{Message: out.message, Queue: l.queue.Name}); err != nil {
			l.fail(err)
			return
		}
		l.err = nil
		l.remove(out)
		out.reply(nil)
	})
}

func (l *line) onWritten(out *outgoing, err error) {
	out.writingTo.PendingPublishes--
	out.writingTo = nil
	l.writing--
	switch {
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
	case protocol.CodeOf(err) == protocol.CodePayloadTooLarge && !l.queue.IsFIFO():
		l.storeInLedger(out)
	default:
		out.reply(nil)
		l.fail(err)
	}
}

func (l *line) confirm(out *outgoing) {
	l.remove(out, ledger.Published)
	out.reply(nil)
}

func (l *line) discard(out *outgoing) {
	l.Ledger.Atomically(recordRoom, func() {
		l.Items.Cancel(l.queue.Name, out.number())
		if l.queue.HasEnded() {
			l.Results.CancelledWithExecution(l.queue.Name, out.record.ID)
		} else {
			l.Results.Cancelled(l.queue.Name, out.record.ID)
		}
		l.remove(out, ledger.Published, ledger.Discarded)
	})
	out.reply(nil)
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
