package execution

import (
	"context"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// recountInterval is the time without events after which the brokers are queried even though the counters expect
// messages there. The counters can be too high.
const recountInterval = 15 * time.Second

// Touch schedules a check of a queue's execution, because a message or a consumer has left the queue.
func (t *Table) Touch(queueName string) {
	if r := t.of(queueName); r != nil {
		t.checks.touch(r)
	}
}

// OnRemoteRedrive records that a broker has redriven a batch of a queue's dead letters. The queue's execution does not fail again
// while further batches may follow. The DLQ shard reports the same for its own dead letters.
func (t *Table) OnRemoteRedrive(queueName string) {
	t.Start(queueName)
	if r := t.of(queueName); r != nil {
		r.redrivingUntil = t.Clock.Now + int64(wire.RedriveGap)
	}
}

// Tick runs a batch of the checks that are due, and expires summaries.
func (t *Table) Tick() {
	t.checks.tick(t.active, func(r *run) {
		if r.changed == nil && r.OnEnd == nil && r.Final == nil { // no client waits for the result
			t.Ledger.Lazily(func() { t.check(r) })
		} else {
			t.check(r)
		}
	})
	t.deadlines.enforce()
	t.Timings.save()
	t.retention.tick()
}

// NextDeadline returns when Tick must run next. Summaries may expire a few seconds late.
func (t *Table) NextDeadline() int64 {
	return min(t.checks.next(), t.deadlines.alarms.Next(), t.Timings.nextSave())
}

// check takes the next step toward r's outcome or the deletion of its queues.
func (t *Table) check(r *run) {
	t.Room.Touch(r.id)
	if r.waitedUntil < t.Clock.Now {
		r.notify() // an open execution is checked only while a request waits
	}
	if r.discardsMessages() && !r.beginPurge().step(t, r) {
		t.flush(r) // its commit starts the next batch
		t.Ledger.Flush()
		return
	}
	if r.isSealed() {
		t.cleaner.deleteRemoteQueues(r)
	}
	switch {
	case r.hasLeftovers && (r.State == "" || r.Summary != nil):
		t.cleaner.forgetLeftovers(r)
	case r.Summary != nil:
		t.cleaner.cleanUp(r)
	case r.State == "":
		for _, name := range slices.Clone(r.queues) {
			t.Shard.DeleteIfUnused(name)
		}
		if len(r.queues) == 0 {
			t.Shard.ForgetPause(r.id)
			delete(t.active, r.id)
		}
	case !t.counter.isBusy(r) || r.purging:
		if t.counter.onlyAwaitsSignals(r) {
			for _, name := range r.queues {
				t.Shard.Unload(name)
			}
		}
		t.takeSnapshot(r)
	default:
		t.checks.later(r, t.checkLimit(r))
	}
}

func (t *Table) checkLimit(r *run) time.Duration {
	if t.counter.onlyAwaitsSignals(r) { // the end of a wait causes a check
		return failedInterval
	}
	if len(t.Stores.Remotes) > 0 && slices.ContainsFunc(r.queues, t.Stores.IsOnRemote) {
		return pollInterval
	}
	return hintInterval
}

func (t *Table) takeSnapshot(r *run) {
	c := t.counter.count(r)
	if !c.isPartial {
		t.finishCheck(r, c)
		return
	}
	if !c.mayBeIdle() && !c.purge && t.Clock.Now < r.quietSince+int64(recountInterval) {
		t.checks.later(r, pollInterval)
		return
	}
	r.quietSince = t.Clock.Now
	t.checks.query(r, func(ctx context.Context) { t.Services.complete(ctx, c) }, func() {
		t.counter.revalidate(r, c)
		t.finishCheck(r, c)
	})
}

func (t *Table) finishCheck(r *run, c *snapshot) {
	conclusion{t, r, c}.draw()
	isFailed := r.State == protocol.ExecutionFailed
	switch {
	case r.uncommitted > 0:
	case r.Summary == nil && r.hasUncheckedDeadLetters(c):
		t.cleaner.deleteObsolete(r, c)
	case c.isIdle() && isFailed:
		r.interval = failedInterval
		if window := r.resumeWindow(t.nowMs()); window > 0 {
			r.interval = min(window, r.interval)
		}
		t.checks.later(r, r.interval)
		r.notify()
	case c.isIdle() && r.State == protocol.ExecutionOpen:
		r.notify()
	case isFailed && r.changed == nil:
		t.checks.later(r, hintInterval)
	case c.doubt != "" || c.isRedriving || c.total().InHandover > 0:
		t.checks.later(r, pollInterval)
	case !t.counter.onlyAwaitsSignals(r):
		t.checks.later(r, t.checkLimit(r))
	case t.parking.park(r, c):
		delete(t.active, r.id)
	default: // there can be very many of them
		r.interval *= 8
		t.checks.later(r, failedInterval)
	}
}
