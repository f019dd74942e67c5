package task

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

const (
	// minFailures is the smallest number of failed messages that pauses a task.
	minFailures = 10
	// The time between two calls of Kind.Check is at least checkInterval, and checkSpacing times the
	// duration of a call, so that slow checks do not reduce the rate. The shorter of the last two calls
	// counts, because one call that waits for a failover must not suspend the automatic pause for minutes.
	checkInterval = 250 * time.Millisecond
	checkSpacing  = 20
	retryInterval = time.Second
	// callTimeout limits a call of a Kind's method. After slowCall, the task's reason reports the wait.
	callTimeout = 2 * time.Minute
	slowCall    = 5 * time.Second
	slowReason  = "waiting: a shard or broker is slow to reply"
	// A task with a limit takes at least minBatches batches, so that a crash forfeits little of the limit.
	minBatches = 20
	// unknownCount is the value of Record.FailedAtResume until the first check after a resume. Messages
	// continue to fail while a task is paused.
	unknownCount = -1
)

// runner runs the batches of one task, from its start, resume or recovery until it is interrupted.
type runner struct {
	m         *Manager
	e         *entry
	kind      Kind
	log       *slog.Logger
	pacer     pacer
	nextCheck time.Time
	checkTook time.Duration // duration of the last successful check
}

// run returns when ctx ends or the task is no longer running. ctx does not end a batch.
func (r *runner) run(ctx context.Context) {
	first := r.snapshot()
	r.pacer = newPacer(first.Task.Rate)
	if first.Task.Done+first.Task.Unconfirmed == 0 && first.FailedAtResume != unknownCount {
		r.nextCheck = time.Now().Add(checkInterval) // no message can have failed yet
	}
	for ctx.Err() == nil && r.snapshot().Task.State == wire.TaskRunning {
		err := r.advance(ctx)
		if err == nil || ctx.Err() != nil {
			continue
		}
		switch cause := protocol.AsError(err); cause.Code {
		case protocol.CodeUnavailable, protocol.CodeTimeout, protocol.CodeInternal:
			r.setState(wire.TaskRunning, "waiting: "+cause.Message)
			mesh.Sleep(ctx, retryInterval)
			r.pacer.forgetDelay() // an outage must not end with a burst
			r.nextCheck = time.Time{}
		default:
			r.setState(wire.TaskFailed, cause.Error())
		}
	}
}

// advance performs the next check, wait or batch.
func (r *runner) advance(ctx context.Context) error {
	if r.kind == nil {
		return protocol.Errorf(protocol.CodeUnsupported, "this version of Waybill cannot run tasks of kind %.64q", r.snapshot().Task.Kind)
	}
	if !time.Now().Before(r.nextCheck) {
		return r.check(ctx)
	}
	size, wait := r.pacer.next()
	if wait > 0 {
		r.setState(wire.TaskRunning, "")
		mesh.Sleep(ctx, min(wait, time.Until(r.nextCheck)))
		return nil
	}
	return r.batch(size)
}

// check updates the number of messages that have failed again, and pauses the task if it is too high.
func (r *runner) check(ctx context.Context) error {
	began, now := time.Now(), r.snapshot()
	failed, err := call(ctx, r, func(ctx context.Context) (int64, error) { return r.kind.Check(ctx, &now.Task) })
	if err != nil {
		return err
	}
	took := time.Since(began)
	r.nextCheck, r.checkTook = time.Now().Add(max(checkInterval, checkSpacing*min(took, r.checkTook))), took
	if failed != now.Task.FailedAgain || now.FailedAtResume == unknownCount {
		now, err = r.update(func(rec *Record) {
			rec.Task.FailedAgain = failed
			if rec.FailedAtResume == unknownCount || rec.FailedAtResume > failed {
				rec.FailedAtResume = failed
			}
		})
	}
	t := &now.Task
	failed -= now.FailedAtResume
	done := max(t.Done+t.Unconfirmed-now.DoneAtResume, failed)
	if t.MaxFailedPercent > 0 && failed >= minFailures && failed*100 > done*int64(t.MaxFailedPercent) {
		r.setState(wire.TaskPaused, fmt.Sprintf("%d of the last %d messages failed again, which is more than %d%%: "+
			"fix the cause (`waybill dlq causes --task %[4]s`) and run `waybill task resume %[4]s`, or add `--max-failed 100` to continue regardless",
			failed, done, t.MaxFailedPercent, t.ID))
	}
	return err
}

// batch reserves, processes and records at most size messages.
func (r *runner) batch(size int64) error {
	before, err := r.update(func(rec *Record) {
		t := &rec.Task
		if t.Limit > 0 {
			size = min(size, max(t.Limit/minBatches, int64(r.pacer.usualBatch()), 1), t.Limit-t.Done-t.Unconfirmed)
		}
		if t.State == wire.TaskRunning {
			rec.Reserved = max(size, 0)
		}
	})
	var result Result
	switch {
	case err != nil:
		result.Exact = true
	case before.Task.State != wire.TaskRunning:
		return nil
	case size > 0:
		result, err = call(tracing.Extract(r.m.ctx, before.Trace), r, func(ctx context.Context) (Result, error) {
			return r.kind.Step(ctx, &before.Task, before.Cursor, int(size))
		})
	}
	r.pacer.charge(result.Count)
	r.m.mu.Lock()
	r.e.record(result, err)
	wait := r.m.store(r.e)
	after := r.e.Task
	r.m.mu.Unlock()
	if after.State.IsFinal() {
		r.log.Info("task ended", "state", after.State, "count", after.Done)
	}
	// Otherwise, the reservation of the next batch follows this write and waits for both.
	if after.State != wire.TaskRunning || r.m.stopping.Err() != nil {
		_ = wait(r.m.ctx) // if the write is lost, the next manager counts the batch as unconfirmed
	}
	return err
}

// record applies the result of a step, which may end the task.
func (rec *Record) record(result Result, err error) {
	t := &rec.Task
	t.Done += result.Count
	if err == nil {
		t.Refused += result.Refused
		rec.Cursor = result.Next
	} else if !result.Exact {
		t.Unconfirmed += max(rec.Reserved-result.Count, 0)
	}
	rec.Reserved = 0
	atLimit := t.Limit > 0 && t.Done+t.Unconfirmed >= t.Limit
	switch {
	case t.State.IsFinal():
	case err != nil && atLimit:
		t.State, t.Reason = wire.TaskFailed, "batches with unknown results have used up the limit; start a new task for the rest: "+err.Error()
	case err == nil && (atLimit || result.Next == ""):
		t.State, t.Reason = wire.TaskCompleted, ""
	case err == nil && t.State == wire.TaskRunning:
		t.Reason = ""
	}
	if t.Limit == 0 || t.State.IsFinal() { // Total improves the estimate, but the limit must not depend on it
		t.Unconfirmed = min(t.Unconfirmed, max(t.Total-t.Done, 0))
	}
}

// call calls a method of the task's Kind with a timeout, and reports a long wait in the task's reason.
func call[R any](ctx context.Context, r *runner, method func(context.Context) (R, error)) (R, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	reported := make(chan struct{})
	slow := time.AfterFunc(slowCall, func() {
		defer close(reported)
		if r.snapshot().Task.Reason == "" {
			r.setState(wire.TaskRunning, slowReason)
		}
	})
	reply, err := method(ctx)
	if !slow.Stop() {
		<-reported
	}
	return reply, err
}

// setState changes the state and reason of a task that is running. It does not override an operator's
// pause or cancellation.
func (r *runner) setState(state wire.TaskState, reason string) {
	r.m.mu.Lock()
	defer r.m.mu.Unlock()
	t := &r.e.Task
	if t.State != wire.TaskRunning || t.State == state && t.Reason == reason {
		return
	}
	if reason != "" {
		r.log.Warn("task is not making progress", "state", state, "reason", reason)
	}
	t.State, t.Reason = state, reason
	r.m.store(r.e) // if the write is lost, the next manager reaches the same state
}

func (r *runner) snapshot() Record {
	r.m.mu.Lock()
	defer r.m.mu.Unlock()
	return r.e.Record
}

// update changes the record and returns its new value after the change is durable.
func (r *runner) update(edit func(*Record)) (Record, error) {
	r.m.mu.Lock()
	edit(&r.e.Record)
	wait := r.m.store(r.e)
	rec := r.e.Record
	r.m.mu.Unlock()
	return rec, wait(r.m.ctx)
}
