package ledger

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Running is a handle to an open ledger. Its methods are safe for concurrent use.
type Running[E any] struct {
	ledger *Ledger
	owner  Owner[E]
	clock  func() time.Time
	store  *natsStore
	cancel context.CancelCauseFunc
	ctx    context.Context
	work   sync.WaitGroup // goroutines started by spawn
	ended  chan struct{}
	err    error // valid once ended is closed
	timer  *time.Timer

	mu     sync.Mutex
	events []E
	posts  []func() // functions to run in the ledger's goroutine
	closed bool
	wake   chan struct{}

	// The following fields are used only in the ledger's goroutine.
	spareEvents []E
	sparePosts  []func()
	reporter    *LoadReporter
	reported    int64 // live bytes when reporter was last notified
}

// Open takes ownership of a ledger. It replays the log from the oldest position that is still
// needed, fences the previous owner so that its writes are rejected, and starts the ledger's
// goroutine. It returns after Owner.Opened has returned. The stream must exist.
//
// Open returns a *CorruptionError if records are missing or unreadable, and an error that wraps
// ErrNewerFormat if a newer version wrote them. It retries failed NATS requests
// until ctx ends and then returns the context's error.
func Open[E any](ctx context.Context, o Options, owner Owner[E]) (*Running[E], error) {
	o = o.withDefaults()
	if err := o.check(); err != nil {
		return nil, err
	}
	r := &Running[E]{
		owner: owner, clock: o.Now, ended: make(chan struct{}), wake: make(chan struct{}, 1), timer: time.NewTimer(0),
		reporter: o.Reporter,
	}
	r.store = newNatsStore(o.Conn, o.Stream, o.Name, r.post)
	t := &recovery{store: r.store, ledger: o.Name, owner: o.Owner, now: o.Now, log: o.Logger, acceptLoss: o.AcceptLoss, preload: o.Preload}
	t.classifier, _ = owner.(Classifier)
	if err := r.store.watchElections(); err != nil {
		return nil, err
	}
	if err := t.run(ctx); err != nil {
		r.store.unsubscribe()
		return nil, err
	}
	r.ctx, r.cancel = context.WithCancelCause(context.Background())
	r.ledger = newLedger(&o, t.state, r.store, r, owner)
	r.ledger.recordAcceptedLoss(t)
	if err := r.store.subscribe(r.ledger); err != nil {
		r.cancel(err)
		return nil, err
	}
	epoch, messages, seq := t.state.epoch, t.state.messages, t.state.seq
	if o.PausedUntil != nil {
		r.spawn(func(ctx context.Context) func() {
			select {
			case <-o.PausedUntil:
			case <-ctx.Done():
			}
			return func() { r.ledger.close(ErrResumed) }
		})
	}
	opened := make(chan struct{})
	go r.run(opened)
	<-opened
	o.Logger.Info("ledger recovered", "epoch", epoch, "messages", messages, "seq", seq)
	return r, nil
}

func (o Options) withDefaults() Options {
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	o.Logger = o.Logger.With("shard", o.Name)
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.BodyCache == nil {
		o.BodyCache = NewBodyCache(DefaultBodyCacheSize)
	}
	return o
}

func (o Options) check() error {
	if o.Conn == nil || o.Stream == "" || o.Name == "" || len(o.Name) > MaxName {
		return protocol.Errorf(protocol.CodeInvalidArgs, "opening a ledger requires a connection, a stream and a name of at most %d bytes", MaxName)
	}
	return nil
}

// recordAcceptedLoss counts the corrupt records that recovery skipped and compacts past the
// corruption, so that the next Open succeeds without Options.AcceptLoss. It also skips a range of
// the numbers that identify transfers to other ledgers, because the lost records may have used
// some.
func (l *Ledger) recordAcceptedLoss(t *recovery) {
	if t.corruptSeq == 0 {
		return
	}
	l.stage.numberGap = lostOrdinals
	l.Count("", Lost, t.lost)
	l.writeOff()
	l.compaction.schedule(t.corruptSeq + 1)
	l.compaction.repairing = true
}

// HasAcceptedLoss reports whether Open has skipped corrupt records.
func (l *Ledger) HasAcceptedLoss() bool { return l.stage.numberGap > 0 }

func (r *Running[E]) run(opened chan struct{}) {
	defer close(r.ended)
	l := r.ledger
	l.start()
	close(opened)
	for !l.closed {
		wake := r.turn()
		r.reporter.observe(l.weight, &r.reported)
		if !l.closed {
			r.sleep(wake)
		}
	}
	r.err = l.err
	r.cancel(errStopped)
	r.store.unsubscribe()
	r.markClosed()
	r.work.Wait()
}

// turn runs one iteration of the event loop. It runs the posted functions, passes the events to the
// owner and then lets the ledger do its own work, such as starting a commit.
func (r *Running[E]) turn() time.Time {
	events, posts := r.take()
	for i := range posts {
		if !r.ledger.closed {
			posts[i]()
		}
	}
	if len(events) > 0 && !r.ledger.closed {
		r.owner.Handle(events)
	}
	clear(events)
	clear(posts)
	r.spareEvents, r.sparePosts = events[:0], posts[:0]
	return r.ledger.turn()
}

func (r *Running[E]) take() ([]E, []func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	events, posts := r.events, r.posts
	r.events, r.posts = r.spareEvents, r.sparePosts
	return events, posts
}

func (r *Running[E]) sleep(until time.Time) {
	if until.IsZero() {
		<-r.wake
		return
	}
	r.timer.Reset(until.Sub(r.clock()))
	select {
	case <-r.wake:
	case <-r.timer.C:
	}
}

// markClosed makes Send and post drop all further input.
func (r *Running[E]) markClosed() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.closed, r.events, r.posts = true, nil, nil
	r.timer.Stop()
}

// Send queues an event for Owner.Handle without blocking. It returns false and drops the event if
// the ledger is closed. Events that are still queued when the ledger closes are also dropped.
func (r *Running[E]) Send(e E) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return false
	}
	r.events = append(r.events, e)
	r.wakeUp()
	return true
}

// post queues f to run in the ledger's goroutine.
func (r *Running[E]) post(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.closed {
		r.posts = append(r.posts, f)
		r.wakeUp()
	}
}

func (r *Running[E]) wakeUp() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// now returns the current time. Together with spawn, it implements env, the ledger's interface to
// the clock and goroutines.
func (r *Running[E]) now() time.Time { return r.clock() }

func (r *Running[E]) spawn(work func(context.Context) func()) {
	r.work.Go(func() { r.post(work(r.ctx)) })
}

// Stop commits the pending changes and closes the ledger. A ledger that skipped corrupt records
// (Options.AcceptLoss) first compacts past the corruption. If ctx ends first, Stop abandons the
// uncommitted records and returns the context's error.
func (r *Running[E]) Stop(ctx context.Context) error {
	r.post(func() { r.ledger.closing = true })
	select {
	case <-r.ended:
		return r.err
	case <-ctx.Done():
	}
	cause := context.Cause(ctx)
	r.cancel(cause)
	r.post(func() { r.ledger.close(cause) })
	<-r.ended
	return r.err
}

// Compact schedules a rewrite of the live state below the stream sequence target, so that the log
// can be truncated there. It does not wait.
func (r *Running[E]) Compact(target uint64) {
	r.post(func() { r.ledger.compaction.schedule(target) })
}

// Name returns the ledger's name.
func (r *Running[E]) Name() string { return r.ledger.name }

// Done returns a channel that is closed when the ledger has closed, either by Stop or because
// another owner fenced it.
func (r *Running[E]) Done() <-chan struct{} { return r.ended }

// Err returns the reason that the ledger closed: nil after Stop, or ErrStale if another owner
// fenced it. It returns nil while the ledger is open.
func (r *Running[E]) Err() error {
	select {
	case <-r.ended:
		return r.err
	default:
		return nil
	}
}

// CommitErr returns the cause while the ledger is retrying a commit that failed or timed
// out. It returns nil once that commit has succeeded.
func (r *Running[E]) CommitErr() error {
	if err := r.ledger.commitErr.Load(); err != nil {
		return *err
	}
	return nil
}

// Full reports whether commits are failing because storage is full. The ledger keeps retrying.
func (r *Running[E]) Full() bool { return r.ledger.full.Load() }

// Backlog returns the size in bytes of the records that are queued for a commit or being committed.
func (r *Running[E]) Backlog() int { return int(r.ledger.stage.backlog.Load()) }
