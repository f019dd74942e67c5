package execution

import (
	"cmp"
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/pause"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
)

// request is one request of a client on its way through a Table. Its methods that take a context wait for the shard's goroutine.
type request struct {
	wire.ExecutionRequest

	table *Table
}

// view is the result of request.observe.
type view struct {
	status  protocol.ExecutionStatus
	changed <-chan struct{} // set if the request waits
}

// newRequest looks up the sender of q.
func newRequest(ctx context.Context, t *Table, q *wire.ExecutionRequest) (_ *request, err error) {
	q.Sender, err = t.Users.Get(ctx, q.User)
	return &request{*q, t}, err
}

// Handle applies a request, and returns the status of its execution once that is committed.
func (t *Table) Handle(ctx context.Context, sent wire.ExecutionRequest) (protocol.ExecutionStatus, error) {
	if err := scope.CheckExecution(sent.Execution); err != nil {
		return protocol.ExecutionStatus{}, err
	}
	if isChange(&sent) && t.Ledger.IsPaused() {
		return protocol.ExecutionStatus{}, pause.ErrPaused
	}
	q, err := newRequest(ctx, t, &sent)
	if err != nil {
		return protocol.ExecutionStatus{}, err
	}
	status, err := q.apply(ctx)
	if item := archivedItem(err); item != nil {
		return archiveReader{t}.handle(ctx, q, item)
	}
	return status, err
}

// isChange reports whether q requests more than a status.
func isChange(q *wire.ExecutionRequest) bool {
	return q.Start != nil || q.Close != nil || q.Cancel || q.Signal != nil || q.SkipAll || len(q.Skip) > 0
}

// apply is like Table.Handle for an execution that is not in the history.
func (q *request) apply(ctx context.Context) (protocol.ExecutionStatus, error) {
	if q.Start != nil {
		s := parseStart(q)
		status, err := s.commit(ctx, q.Execution)
		if archivedItem(err) == nil {
			s.endSpan(err)
		}
		if err != nil || q.Minimal && status.State == protocol.ExecutionRunning {
			return status, err
		}
	}
	counted, err := q.skip(ctx)
	if err != nil {
		return protocol.ExecutionStatus{}, err
	}
	isDuplicate, err := q.signal(ctx)
	if err != nil {
		return protocol.ExecutionStatus{}, err
	}
	status, err := q.await(ctx)
	status.IsDuplicate, status.Skippable, status.Snapshot = isDuplicate, counted.items, counted.snapshot
	if (q.Close != nil || q.Cancel) && protocol.CodeOf(err) == protocol.CodeNotFound {
		// Another program may have written messages to a remote broker. Counting them opens the execution.
		if _, err := statusRequest(q.table, q.Execution).await(ctx); err == nil {
			return q.await(ctx)
		}
	}
	if err == nil {
		err = cmp.Or(q.addSignals(ctx, &status), q.addProgress(ctx, &status), q.addPayloads(ctx, &status))
	}
	return status, err
}

// statusRequest returns an unrestricted request that changes nothing.
func statusRequest(t *Table, id string) *request {
	return &request{wire.ExecutionRequest{Execution: id}, t}
}

// await applies q, and returns the status once the execution has finished or q's wait has ended.
func (q *request) await(ctx context.Context) (protocol.ExecutionStatus, error) {
	t, q := q.table, new(*q) // its wait changes
	deadline := time.Now().Add(time.Duration(q.WaitMs) * time.Millisecond)
	v, err := q.observe(ctx, q.change(), time.Now())
	for err == nil && v.changed != nil {
		ended := protocol.ExecutionStatus{Execution: v.status.Execution, State: v.status.State, Finished: true, StartedAt: v.status.StartedAt}
		changed := v.changed
		v = view{} // a parked request must not keep a status, which can be large
		err = mesh.Park(ctx, func(parked context.Context) {
			parked, cancel := context.WithDeadline(parked, deadline)
			defer cancel()
			select {
			case <-changed:
			case <-parked.Done():
				q.WaitMs = 0
			case <-t.checks.ctx.Done():
			}
		})
		if t.checks.ctx.Err() != nil {
			return v.status, publish.ErrShardMoving
		}
		if err == nil {
			v, err = q.observe(ctx, nil, time.Now())
		}
		if q.Cancel && protocol.CodeOf(err) == protocol.CodeNotFound { // a diagnostic execution leaves no summary
			return ended, nil
		}
	}
	return v.status, err
}

// observe takes a snapshot and returns the resulting status. It first calls change, unless that is nil.
// Its queries end shardenv.QueryTimeout after began.
func (q *request) observe(ctx context.Context, change func(*run) error, began time.Time) (view, error) {
	t := q.table
	var (
		c       *snapshot
		v       view
		refusal error
	)
	err := t.Shard.Call(ctx, func(done func()) {
		r := t.lookup(q.Execution)
		if refusal = t.checkRequest(r, q.Sender); refusal != nil {
			done()
			return
		}
		if change != nil {
			refusal = change(r)
		}
		if refusal == nil && q.WaitMs > 0 && r.State == protocol.ExecutionRunning && t.counter.isBusy(r) {
			v.changed = q.watch(r) // the request is going to wait, so it needs no status yet
			t.awaitCommit(r, done)
			return
		}
		if c = t.counter.count(r); c.isPartial && q.WaitMs > 0 && !c.mayBeIdle() && !r.State.HasEnded() && r.State != "" {
			c.isPartial, c.isStale = false, true // the request is going to wait, so it needs no counts yet
		}
		if refusal == nil && !c.isPartial {
			v, refusal = q.view(r, c)
		}
		t.awaitCommit(r, done)
	})
	if err == nil && refusal == nil && c != nil && c.isPartial {
		querying, cancel := context.WithDeadline(ctx, began.Add(shardenv.QueryTimeout))
		defer cancel()
		t.Services.complete(querying, c)
		err = t.Shard.Call(ctx, func(done func()) {
			r := t.lookup(q.Execution)
			t.counter.revalidate(r, c)
			v, refusal = q.view(r, c)
			t.awaitCommit(r, done)
		})
	}
	if err != nil {
		return view{}, err
	}
	return v, refusal
}

// change returns the function that applies q on the shard's goroutine, or nil if q changes nothing.
func (q *request) change() func(*run) error {
	switch {
	case q.Cancel:
		return q.cancel
	case q.Close != nil:
		return new(parseClose(q)).close
	default:
		return nil
	}
}

func (q *request) view(r *run, c *snapshot) (view, error) {
	t := q.table
	conclusion{t, r, c}.draw()
	if err := t.checkRequest(r, q.Sender); err != nil { // r may have started or moved since observe has checked it
		return view{}, err
	}
	switch {
	case q.Minimal && q.Result && r.State == protocol.ExecutionSucceeded:
		v := view{status: r.minimalStatus()}
		v.status.Result = q.cachedOutput()
		return v, nil
	case r.State != "":
	case c.doubt != "":
		return view{}, protocol.Errorf(protocol.CodeUnavailable, "execution %s has no known message, but %s", r.id, c.doubt)
	default:
		return view{}, protocol.Errorf(protocol.CodeNotFound,
			"execution %s has never had a message, or its summary has expired: check the id, and wait for it only after its first publish is confirmed", r.id)
	}
	v := view{status: t.reporter.status(r, c)}
	t.reporter.addDetails(&v.status, r)
	if v.status.Finished && c.isSettling && r.State == protocol.ExecutionOpen {
		t.flush(r)
	}
	if q.WaitMs > 0 && (!v.status.Finished || q.Cancel && v.status.DeletionPending) {
		v.changed = q.watch(r)
	}
	if q.Result && r.State == protocol.ExecutionSucceeded {
		v.status.Result = q.cachedOutput()
	}
	return v, nil
}

// waiters is the part of a run for which requests wait.
type waiters struct {
	changed     chan struct{} // closed when a waiting request should look again; nil if none waits
	waitedUntil int64         // when the last waiting request ends, as a clock.Clock value
}

// watch returns the channel that is closed when q, a waiting request, should observe r again.
func (q *request) watch(r *run) <-chan struct{} {
	if r.changed == nil {
		r.changed = make(chan struct{})
	}
	r.waitedUntil = max(r.waitedUntil, q.table.Clock.Now+q.WaitMs*int64(time.Millisecond))
	q.table.checks.later(r, minCheckInterval)
	return r.changed
}

// notify wakes the waiting requests.
func (w *waiters) notify() {
	if w.changed != nil {
		close(w.changed)
		w.changed = nil
	}
}
