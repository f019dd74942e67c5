package ledger

import (
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/jslog"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// pendingCommit is a commit in progress. A commit is written as one log message, called a frame.
// The frame holds the head records (compaction rewrites and queue deletions), followed by a batch
// of the changes that the ledger's owner has requested.
type pendingCommit struct {
	batch     *batch   // nil if the frame only has head records
	head      []record // compaction and queue deletion records, applied first
	compacts  bool     // head includes the current compaction round
	header    header
	frame     []byte
	began     time.Time
	resent    bool // the frame was sent a second time
	resolving bool // the outcome is unknown and is being resolved
	expected  uint64
	acked     atomic.Uint64 // the sequence in the acknowledgment, which may arrive during the resolution
}

const (
	// commitTimeout is how long to wait for the acknowledgment of a commit. After a slow commit, the wait is
	// commitTimeoutFactor times its duration, up to maxCommitTimeout, because resolving a commit adds to an overload.
	commitTimeout       = 2 * time.Second
	commitTimeoutFactor = 4
	maxCommitTimeout    = 20 * time.Second
	// connCheckInterval is how often the connection is checked during a commit.
	connCheckInterval = 100 * time.Millisecond
)

// write starts the next commit if one is due and returns the time of the next check.
func (l *Ledger) write(now time.Time) time.Time {
	if l.pending != nil {
		return l.checkPending(now)
	}
	due := l.nextCommitTime()
	if due.IsZero() || due.After(now) {
		return due
	}
	l.commit(now)
	if l.pending == nil {
		return time.Time{}
	}
	return now.Add(connCheckInterval)
}

// checkPending checks whether the pending commit timed out or the connection was lost. If so, it
// starts determining whether the commit was written. It returns the time of the next check.
func (l *Ledger) checkPending(now time.Time) time.Time {
	f := l.pending
	if f.resolving {
		return time.Time{}
	}
	if now.Sub(f.began) >= min(max(commitTimeout, commitTimeoutFactor*l.commitTime), maxCommitTimeout) {
		l.resolve(errCommitTimeout)
		return time.Time{}
	}
	if l.store.ConnectionLost() {
		l.resolve(errConnectionLost)
		return time.Time{}
	}
	return now.Add(connCheckInterval)
}

var (
	errCommitTimeout  = errors.New("commit was not acknowledged in time")
	errConnectionLost = errors.New("the connection was lost during a commit")
)

// nextCommitTime returns when the next commit is due, or zero if there is nothing to commit.
func (l *Ledger) nextCommitTime() time.Time {
	s := l.stage
	at := time.Time{}
	if len(s.batches) > 0 {
		b := s.batches[0]
		if b.eager || b.sealed || len(s.batches) > 1 || l.closing {
			return immediately
		}
		at = b.since.Add(maxSettleDelay)
	}
	if len(s.deleteQueues) > 0 && at.IsZero() || l.compaction.ready || l.closing && !s.empty() {
		return immediately
	}
	if !s.countsSince.IsZero() {
		at = earliest(at, s.countsSince.Add(maxCountDelay))
	}
	return at
}

// immediately is a nonzero time that is always in the past.
var immediately = time.Unix(0, 1)

// commit publishes the next frame, which consists of the head records followed by a batch.
func (l *Ledger) commit(now time.Time) {
	s := l.stage
	f := &pendingCommit{began: now, expected: l.seq}
	if len(s.batches) > 0 {
		f.batch = s.batches[0]
	} else if !s.countsSince.IsZero() {
		f.batch = s.begin()
	}
	size := 0
	if f.batch != nil {
		s.seal(f.batch)
		size = f.batch.length()
	}
	space := l.store.MaxFrame() - headroom
	switch {
	case f.batch == nil:
	case l.compaction.exceeds(space - size):
		f.batch = nil // commit the compaction round alone and the batch next
	default:
		space -= size
		s.batches = append(s.batches[:0], s.batches[1:]...)
	}
	f.compacts = l.compaction.ready
	head := l.writeHead(space)
	if f.head = head.records; f.batch == nil && len(f.head) == 0 {
		return
	}
	l.publishFrame(f, head.buf)
}

// writeHead encodes the queue deletions and the records that compaction is rewriting. These head
// records come first in the frame because they describe the state before the frame.
func (l *Ledger) writeHead(space int) *headWriter {
	w := &headWriter{state: l.state, log: l.log, limit: space}
	w.writeRound(&l.compaction.round) // first, because its snapshots of counters would undo a deletion
	w.limit = space
	l.stage.deleteQueues = append(l.stage.deleteQueues, l.aggregates.sweep(l.state, l.stage.deleteQueues)...)
	slices.Sort(l.stage.deleteQueues)
	names := slices.Compact(l.stage.deleteQueues) // a second record would add the counters again
	l.stage.deleteQueues, w.records = nil, slices.Grow(w.records, len(names))
	for _, name := range names {
		q := l.queues[name]
		switch {
		case q == nil || q.Live > 0 || l.aggregates.used[name]:
		case !w.fits(rewriteOverhead + 2*len(name) + keyBytes*int(NumCounters)):
			l.stage.deleteQueues = append(l.stage.deleteQueues, name)
		case scope.IsDiagnostic(name):
			w.add(record{kind: kindDeleteQueue, name: name}) // a diagnostic test created the queue, so its counters are not added to the totals
		default:
			w.add(deletionOf(q))
		}
	}
	return w
}

func (l *Ledger) publishFrame(f *pendingCommit, head []byte) {
	f.header = l.nextHeader()
	for i := range f.head {
		f.header.count += f.head[i].ordinals()
	}
	if f.batch != nil {
		for i := range f.batch.records {
			f.header.count += f.batch.records[i].ordinals()
		}
	}
	f.frame = assemble(&f.header, head, f.batch)
	l.pending = f
	l.store.Publish(f.expected, f.frame, func(seq uint64, err error) { l.onCommitAck(f, seq, err) })
}

// nextHeader returns the header for the frame that follows the applied state.
func (l *Ledger) nextHeader() header {
	now := l.clock.advance(l.env.now())
	h := header{
		level: l.gate.Level(), ledger: l.name, epoch: l.epoch, first: l.last + 1,
		time: now, lead: l.clock.lead, live: l.liveSize(now),
	}
	if f := l.frames.lowWatermark(); f != nil {
		h.lowWatermark, h.lowWatermarkSeq = f.first, f.seq
	}
	return h
}

// assemble builds the frame. A batch reserves space for the header, so its records are only copied
// if there are head records.
func assemble(h *header, head []byte, b *batch) []byte {
	var space [headroom]byte
	top := appendFrameHeader(space[:0], h)
	if b == nil {
		return sealFrame(append(top, head...))
	}
	if len(head) > 0 {
		frame := make([]byte, 0, len(top)+len(head)+len(b.buf)-headroom)
		frame = append(append(frame, top...), head...)
		return sealFrame(append(frame, b.buf[headroom:]...))
	}
	start := headroom - len(top)
	copy(b.buf[start:], top)
	return sealFrame(b.buf[start:])
}

// onCommitAck handles the result of a publish. Only success is conclusive. After any error, even a
// *jslog.FencedError, the frame may be in the log.
func (l *Ledger) onCommitAck(f *pendingCommit, seq uint64, err error) {
	if err == nil {
		f.acked.Store(seq)
		l.commitTime = max(l.env.now().Sub(f.began), l.commitTime*3/4)
	}
	if l.pending != f || f.resolving || l.closed {
		return
	}
	switch {
	case err == nil:
		l.applyCommit(seq)
	case errors.Is(err, jslog.ErrBusy) && !f.resent: // the fence admits at most one copy of the frame
		f.resent = true
		l.store.Publish(f.expected, f.frame, func(seq uint64, err error) { l.onCommitAck(f, seq, err) })
	default:
		l.resolve(err)
	}
}

// applyCommit applies the pending commit, which was written at seq.
func (l *Ledger) applyCommit(seq uint64) {
	f := l.pending
	l.compaction.trigger.committed(int64(len(f.frame)), int64(f.header.live)-int64(l.loggedSize))
	l.begin(&f.header, seq)
	for i := range f.head {
		l.apply(&f.head[i])
	}
	if f.batch != nil {
		for i := range f.batch.records {
			l.applier.apply(&f.batch.records[i])
		}
	}
	l.end()
	l.pending, l.applier.scratch = nil, Commit{}
	l.commitErr.Store(nil)
	l.compaction.committed(&f.header, f.compacts)
	if f.batch != nil {
		l.stage.backlog.Add(-int64(f.batch.backlogBytes))
		for _, done := range f.batch.waiters {
			done()
		}
		f.batch.reuse()
	}
}
