package ledger

import (
	"bytes"
	"context"
	"errors"
	"sync/atomic"

	"github.com/nats-io/nuid"

	"github.com/waybill-mq/waybill/internal/storage/jslog"
)

// commitResult is the outcome of a commit whose acknowledgment was lost. Either the commit is in
// the log, or a barrier has taken its position. A barrier is a no-op frame (log message) that
// prevents the commit from being written later.
type commitResult struct {
	written bool   // the commit is in the log at seq
	seq     uint64 // sequence of the commit or of the barrier
	barrier header
	err     error // ErrStale or the context's error
}

// resolve determines whether the pending commit was written. A commit can still reach the log after
// a timeout, so neither waiting nor reading is conclusive. However, only one frame can follow the
// newest one. resolve therefore tries to write a barrier there: either the commit has taken that
// position, or the barrier takes it and the commit can never be written.
func (l *Ledger) resolve(cause error) {
	f := l.pending
	f.resolving = true
	l.commitErr.Store(&cause)
	l.log.Warn("resolving unconfirmed commit", "epoch", l.epoch, "after_seq", l.seq, "error", cause)
	l.full.Store(jslog.IsStorageFull(cause))
	r := resolver{store: l.store, epoch: l.epoch, frame: f.frame, after: f.expected, full: &l.full, acked: &f.acked}
	r.mayBeSlow = errors.Is(cause, errCommitTimeout)
	r.header = f.header
	r.header.count = 1
	l.env.spawn(func(ctx context.Context) func() {
		v := r.run(ctx)
		return func() { l.onResolved(v) }
	})
}

func (l *Ledger) onResolved(v commitResult) {
	l.full.Store(false)
	switch {
	case l.closed:
	case v.err != nil:
		l.close(v.err)
	case v.written:
		l.log.Info("unconfirmed commit was written", "seq", v.seq)
		l.applyCommit(v.seq)
	default:
		l.log.Info("unconfirmed commit was not written; resending")
		l.retryCommit(v)
	}
}

// retryCommit applies the barrier and queues the records of the unwritten commit for the next
// commit.
func (l *Ledger) retryCommit(v commitResult) {
	f := l.pending
	l.begin(&v.barrier, v.seq)
	l.apply(&record{kind: kindBarrier})
	l.end()
	l.pending = nil
	l.compaction.committed(&v.barrier, f.compacts)
	for i := range f.head {
		if f.head[i].kind == kindDeleteQueue {
			l.stage.deleteQueues = append(l.stage.deleteQueues, f.head[i].name)
		}
	}
	if f.batch != nil {
		l.stage.batches = append([]*batch{f.batch}, l.stage.batches...)
	} else {
		l.commitErr.Store(nil) // the barrier was committed and no batch is left to retry
	}
}

// resolver resolves an unconfirmed commit outside the ledger's goroutine.
type resolver struct {
	store  store
	epoch  uint64
	frame  []byte         // the unconfirmed frame
	after  uint64         // sequence that the frame was to follow
	header header         // header for a barrier at the same position
	tried  [][]byte       // the barrier frames that were sent
	full   *atomic.Bool   // set while storage is full
	acked  *atomic.Uint64 // see pendingCommit
	// mayBeSlow is set while the frame may still be replicating. Reading the newest frame, which can have megabytes,
	// would then only add to an overload.
	mayBeSlow bool
}

// run retries until the outcome is known or ctx ends.
func (r *resolver) run(ctx context.Context) commitResult {
	wait := r.store.NewBackoff()
	for {
		v, err := r.attempt(ctx)
		if err == nil {
			return v
		}
		if ctx.Err() != nil {
			return commitResult{err: context.Cause(ctx)}
		}
		if jslog.IsStorageFull(err) {
			r.full.Store(true)
		}
		if err := r.store.Sleep(ctx, wait.NextBackOff()); err != nil {
			return commitResult{err: err}
		}
	}
}

var errUnresolved = errors.New("commit outcome is not yet known")

func (r *resolver) attempt(ctx context.Context) (commitResult, error) {
	if seq := r.acked.Load(); seq != 0 {
		return commitResult{written: true, seq: seq}, nil
	}
	if r.mayBeSlow {
		return r.appendBarrier(ctx)
	}
	newest, err := r.store.Newest(ctx)
	if err != nil {
		return commitResult{}, err
	}
	if newest.Seq < r.after {
		return commitResult{}, errUnresolved // the replying server is lagging
	}
	if newest.Seq > r.after {
		return r.classify(newest)
	}
	return r.appendBarrier(ctx)
}

func (r *resolver) appendBarrier(ctx context.Context) (commitResult, error) {
	seq, err := r.store.Append(ctx, r.after, r.barrier())
	r.mayBeSlow = r.mayBeSlow && errors.Is(err, jslog.ErrBusy)
	if err != nil {
		return commitResult{}, err // no error is conclusive
	}
	return commitResult{seq: seq, barrier: r.header}, nil
}

// classify determines the outcome from the newest frame, which is past r.after.
func (r *resolver) classify(newest jslog.Frame) (commitResult, error) {
	if bytes.Equal(newest.Data, r.frame) {
		return commitResult{written: true, seq: newest.Seq}, nil
	}
	for _, b := range r.tried {
		if bytes.Equal(newest.Data, b) {
			return commitResult{seq: newest.Seq, barrier: r.header}, nil
		}
	}
	h, _, err := decodeFrame(newest.Data)
	if err == nil && h.epoch > r.epoch || errors.Is(err, ErrNewerFormat) {
		return commitResult{err: ErrStale}, nil
	}
	return commitResult{}, errUnresolved
}

// barrier returns a new, unique barrier frame and adds it to r.tried.
func (r *resolver) barrier() []byte {
	frame := appendFrameHeader(nil, &r.header)
	frame = sealFrame(appendRecord(frame, &record{kind: kindBarrier, value: []byte(nuid.Next())}))
	r.tried = append(r.tried, frame)
	return frame
}
