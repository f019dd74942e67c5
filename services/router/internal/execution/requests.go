package execution

import (
	"cmp"
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
)

// view is the result of Table.observe.
type view struct {
	status  protocol.ExecutionStatus
	changed <-chan struct{} // set if the request waits
}

// Handle applies a request, and returns the status of its execution once that is committed.
func (t *Table) Handle(ctx context.Context, q wire.ExecutionRequest) (protocol.ExecutionStatus, error) {
	if err := scope.CheckExecution(q.Execution); err != nil {
		return protocol.ExecutionStatus{}, err
	}
	if err := t.identify(ctx, &q); err != nil {
		return protocol.ExecutionStatus{}, err
	}
	status, err := t.apply(ctx, q)
	if item := archivedItem(err); item != nil {
		return archiveReader{t}.handle(ctx, &q, item)
	}
	return status, err
}

// apply is like Handle for an execution that is not in the history.
func (t *Table) apply(ctx context.Context, q wire.ExecutionRequest) (protocol.ExecutionStatus, error) {
	if q.Start != nil {
		s := t.parseStart(&q)
		status, err := t.commitStart(ctx, q.Execution, s)
		if archivedItem(err) == nil {
			s.endSpan(err)
		}
		if err != nil || q.Minimal && status.State == protocol.ExecutionRunning {
			return status, err
		}
	}
	if err := t.skip(ctx, &q); err != nil {
		return protocol.ExecutionStatus{}, err
	}
	isDuplicate, err := t.signal(ctx, &q)
	if err != nil {
		return protocol.ExecutionStatus{}, err
	}
	status, err := t.await(ctx, q)
	status.IsDuplicate = isDuplicate
	if q.Close != nil && protocol.CodeOf(err) == protocol.CodeNotFound {
		// Another program may have written messages to a remote broker. Counting them opens the execution.
		if _, err := t.await(ctx, wire.ExecutionRequest{Execution: q.Execution}); err == nil {
			return t.await(ctx, q)
		}
	}
	if err == nil {
		err = cmp.Or(t.addSignals(ctx, &status), t.addPayloads(ctx, &status, &q))
	}
	return status, err
}

// await applies q, and returns the status once the execution has finished or q's wait has ended.
func (t *Table) await(ctx context.Context, q wire.ExecutionRequest) (protocol.ExecutionStatus, error) {
	deadline := time.Now().Add(time.Duration(q.WaitMs) * time.Millisecond)
	v, err := t.observe(ctx, &q, t.changeOf(&q), time.Now())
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
			v, err = t.observe(ctx, &q, nil, time.Now())
		}
		if q.Cancel && protocol.CodeOf(err) == protocol.CodeNotFound { // a diagnostic execution leaves no summary
			return ended, nil
		}
	}
	return v.status, err
}

// observe takes a snapshot and returns the resulting status. It first calls change, unless that is nil.
// Its queries end shardenv.QueryTimeout after began.
func (t *Table) observe(ctx context.Context, q *wire.ExecutionRequest, change func(*run) error, began time.Time) (view, error) {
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
		if refusal == nil && q.WaitMs > 0 && r.State == protocol.ExecutionRunning && t.isBusy(r) {
			v.changed = t.watch(r, q) // the request is going to wait, so it needs no status yet
			t.awaitCommit(r, done)
			return
		}
		if c = t.count(r); c.isPartial && q.WaitMs > 0 && !c.mayBeIdle() && !r.State.HasEnded() && r.State != "" {
			c.isPartial, c.isStale = false, true // the request is going to wait, so it needs no counts yet
		}
		if refusal == nil && !c.isPartial {
			v, refusal = t.view(r, c, q)
		}
		t.awaitCommit(r, done)
	})
	if err == nil && refusal == nil && c != nil && c.isPartial {
		querying, cancel := context.WithDeadline(ctx, began.Add(shardenv.QueryTimeout))
		defer cancel()
		t.Services.complete(querying, c)
		err = t.Shard.Call(ctx, func(done func()) {
			r := t.lookup(q.Execution)
			t.revalidate(r, c)
			v, refusal = t.view(r, c, q)
			t.awaitCommit(r, done)
		})
	}
	if err != nil {
		return view{}, err
	}
	return v, refusal
}

// awaitCommit calls done once r's record is committed, which a check may have left to a later commit.
func (t *Table) awaitCommit(r *run, done func()) {
	if r.uncommitted > 0 {
		t.Ledger.Flush()
	}
	r.afterCommit(done)
}

// changeOf returns the function that applies q on the shard's goroutine, or nil if q changes nothing.
func (t *Table) changeOf(q *wire.ExecutionRequest) func(*run) error {
	switch {
	case q.Cancel:
		return func(r *run) error { return t.cancel(r, q) }
	case q.Close != nil:
		e := t.parseClose(q)
		return func(r *run) error { return t.close(r, e) }
	default:
		return nil
	}
}

func (t *Table) view(r *run, c *snapshot, q *wire.ExecutionRequest) (view, error) {
	t.conclude(r, c)
	if err := t.checkRequest(r, q.Sender); err != nil { // r may have started or moved since observe has checked it
		return view{}, err
	}
	switch {
	case q.Minimal && q.Result && r.State == protocol.ExecutionSucceeded:
		v := view{status: r.minimalStatus()}
		v.status.Result = t.cachedOutput(r)
		return v, nil
	case r.State != "":
	case c.doubt != "":
		return view{}, protocol.Errorf(protocol.CodeUnavailable, "execution %s has no known message, but %s", r.id, c.doubt)
	default:
		return view{}, protocol.Errorf(protocol.CodeNotFound,
			"execution %s has never had a message, or its summary has expired: check the id, and wait for it only after its first publish is confirmed", r.id)
	}
	v := view{status: t.status(r, c)}
	t.addDetails(&v.status, r)
	if v.status.Finished && c.isSettling && r.State == protocol.ExecutionOpen {
		t.flush(r)
	}
	if q.WaitMs > 0 && (!v.status.Finished || q.Cancel && v.status.DeletionPending) {
		v.changed = t.watch(r, q)
	}
	if q.Result && r.State == protocol.ExecutionSucceeded {
		v.status.Result = t.cachedOutput(r)
	}
	return v, nil
}

// watch returns the channel that is closed when q, a waiting request, should observe r again.
func (t *Table) watch(r *run, q *wire.ExecutionRequest) <-chan struct{} {
	if r.changed == nil {
		r.changed = make(chan struct{})
	}
	r.waitedUntil = max(r.waitedUntil, t.Clock.Now+q.WaitMs*int64(time.Millisecond))
	t.checkLater(r, minCheckInterval)
	return r.changed
}

// addDetails adds r's settings, trace and timings to its status.
func (t *Table) addDetails(s *protocol.ExecutionStatus, r *run) {
	t.retention.describe(s, r)
	s.Deadline, s.RerunOf, s.TraceID, s.FinalRoute = timeOf(r.Deadline), r.RerunOf, r.TraceID, r.FinalRoute
	if r.State == protocol.ExecutionCancelled {
		s.Reason, s.Cause = cmp.Or(r.Reason, protocol.EndRequested), r.Cause
	}
	for i := range s.Routes {
		route := &s.Routes[i]
		if timing := r.Timings[route.Route]; timing != nil {
			route.FirstStartedAt, route.LastFinishedAt = timeOf(timing.First), timeOf(timing.Last)
			route.HandlerMs = (time.Duration(timing.Micros) * time.Microsecond).Milliseconds()
		}
	}
}

// exec is the shard's shardhost.Executor.
func (t *Table) exec(ctx context.Context, f func()) error {
	return t.Shard.Call(ctx, func(done func()) {
		f()
		done()
	})
}
