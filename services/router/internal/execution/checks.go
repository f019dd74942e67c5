package execution

import (
	"context"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
)

// An execution is checked when one of its messages finishes. Timers cover the changes that cause no event, or whose
// hint can be lost. Their interval doubles from minCheckInterval up to the limit that applies.
const (
	minCheckInterval = 25 * time.Millisecond
	pollInterval     = 2 * time.Second // a remote broker has messages, or a query has failed
	hintInterval     = time.Minute     // the shard or the retry service has messages
	failedInterval   = time.Hour       // only dead letters remain
)

// recountInterval is the time without events after which the brokers are queried even though the counters expect
// messages there. The counters can be too high.
const recountInterval = 15 * time.Second

// maxQueries limits the concurrent queries of a shard's checks.
const maxQueries = 8

// checks schedules the checks of a shard's executions.
type checks struct {
	due      []*run
	overdue  []*run // they did not fit into an earlier tick; the oldest is last
	timers   clock.Timers[checkTimer]
	queries  int
	work     int    // queues and messages that the checks of the current tick have visited
	deferred []*run // they wait for a query to finish

	ctx    context.Context //nolint:containedctx // the shard's lifetime
	cancel context.CancelFunc
}

// checkState is the part of a run that checks uses.
type checkState struct {
	isDue              bool  // listed in checks.due or checks.overdue, or touched while it is querying
	isQuerying         bool  // or listed in checks.deferred
	hasLeftovers       bool  // see Table.OnEmptied
	isDrained          bool  // the remote queues that it keeps after its expiry have only dead letters
	checkedDeadLetters int64 // see run.hasUncheckedDeadLetters
	busyQueue          int   // the index in run.queues at which Table.isBusy has last found a message
	interval           time.Duration
	quietSince         int64 // its last event or query, as a clock.Clock value
	checkAt            int64 // of its current timer, or 0
	redrivingUntil     int64 // see Table.OnRemoteRedrive
}

type checkTimer struct {
	at int64
	id string
}

// Before orders timers by their time.
func (c checkTimer) Before(other checkTimer) bool { return c.at < other.at }

// Touch schedules a check of a queue's execution, because a message or a consumer has left the queue.
func (t *Table) Touch(queueName string) {
	if r := t.of(queueName); r != nil {
		t.touch(r)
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

func (t *Table) touch(r *run) {
	r.interval, r.quietSince = 0, t.Clock.Now
	t.checks.add(r)
}

func (c *checks) add(r *run) {
	if r.isDue || r.State == protocol.ExecutionOpen && r.changed == nil {
		return
	}
	if r.isDue = true; !r.isQuerying {
		c.due = append(c.due, r)
	}
}

// checkLater starts r's timer.
func (t *Table) checkLater(r *run, limit time.Duration) {
	r.interval = min(max(2*r.interval, minCheckInterval), limit)
	if at := t.Clock.Now + int64(r.interval); r.checkAt == 0 || at < r.checkAt {
		r.checkAt = at
		t.checks.timers.Add(checkTimer{at, r.id})
	}
}

// Tick runs a batch of the checks that are due, and expires summaries.
func (t *Table) Tick() {
	c := &t.checks
	for len(c.timers) > 0 && c.timers[0].at <= t.Clock.Now {
		timer := c.timers.RemoveFirst()
		if r := t.active[timer.id]; r != nil && r.checkAt == timer.at {
			r.checkAt = 0
			c.add(r)
		}
	}
	c.due, c.overdue = append(c.due, c.overdue...), nil
	for n := c.queries; n < maxQueries && len(c.deferred) > 0; n++ {
		c.due, c.deferred = append(c.due, c.deferred[0]), c.deferred[1:]
	}
	due := c.due
	c.due, c.work = nil, 0
	for i, r := range slices.Backward(due) { // deferred checks come first, and then the overdue ones
		if c.work >= shardhost.StepSize {
			c.overdue = due[:i+1]
			break
		}
		c.work += len(r.queues)
		r.isDue, r.isQuerying = false, false
		switch {
		case t.active[r.id] != r || r.uncommitted > 0: // a commit schedules another check
		case r.changed == nil && r.OnEnd == nil && r.Final == nil: // no client waits for the result
			t.Ledger.Lazily(func() { t.check(r) })
		default:
			t.check(r)
		}
	}
	t.enforceDeadlines()
	t.saveTimings()
	t.retention.tick()
}

// NextDeadline returns when Tick must run next. Summaries may expire a few seconds late.
func (t *Table) NextDeadline() int64 {
	alarm := min(t.deadlines.Next(), t.nextTimingSave())
	switch c := &t.checks; {
	case len(c.due)+len(c.overdue) > 0, len(c.deferred) > 0 && c.queries < maxQueries:
		return t.Clock.Now
	case len(c.timers) > 0:
		return min(c.timers[0].at, alarm)
	default:
		return alarm
	}
}

// query calls work on another goroutine, and then done on the shard's. If too many queries are running, it calls
// neither, and checks r again later.
func (t *Table) query(r *run, work func(ctx context.Context), done func()) {
	c := &t.checks
	if r.isDue { // the check itself has caused another one
		return
	}
	if r.isQuerying = true; c.queries >= maxQueries {
		c.deferred = append(c.deferred, r)
		return
	}
	c.queries++
	t.Stores.Spawn(func() {
		ctx, cancel := context.WithTimeout(c.ctx, shardenv.QueryTimeout)
		defer cancel()
		work(ctx)
		t.Stores.Post(func() {
			c.queries--
			if r.isQuerying = false; r.isDue {
				c.due = append(c.due, r)
			}
			done()
		})
	})
}

// check takes the next step toward r's outcome or the deletion of its queues.
func (t *Table) check(r *run) {
	t.Room.Touch(r.id)
	if r.waitedUntil < t.Clock.Now {
		r.notify() // an open execution is checked only while a request waits
	}
	if r.discardsMessages() && !t.purge(r) {
		t.flush(r) // its commit starts the next batch
		t.Ledger.Flush()
		return
	}
	if r.isSealed() {
		t.deleteRemoteQueues(r)
	}
	switch {
	case r.hasLeftovers && (r.State == "" || r.Summary != nil):
		t.forgetLeftovers(r)
	case r.Summary != nil:
		t.cleanUp(r)
	case r.State == "":
		for _, name := range slices.Clone(r.queues) {
			t.Shard.DeleteIfUnused(name)
		}
		if len(r.queues) == 0 {
			t.Shard.ForgetPause(r.id)
			delete(t.active, r.id)
		}
	case !t.isBusy(r) || r.purging:
		if t.onlyAwaitsSignals(r) {
			for _, name := range r.queues {
				t.Shard.Unload(name)
			}
		}
		t.takeSnapshot(r)
	default:
		t.checkLater(r, t.checkLimit(r))
	}
}

// onlyAwaitsSignals reports whether r awaits a signal, and has no item outside its queues in the shard.
func (t *Table) onlyAwaitsSignals(r *run) bool {
	return t.Signals.Waits(r.id) > 0 && !t.Items.HasRecords(r.id)
}

func (t *Table) checkLimit(r *run) time.Duration {
	if t.onlyAwaitsSignals(r) { // the end of a wait causes a check
		return failedInterval
	}
	if len(t.Stores.Remotes) > 0 && slices.ContainsFunc(r.queues, t.Stores.IsOnRemote) {
		return pollInterval
	}
	return hintInterval
}

func (t *Table) takeSnapshot(r *run) {
	c := t.count(r)
	if !c.isPartial {
		t.finishCheck(r, c)
		return
	}
	if !c.mayBeIdle() && !c.purge && t.Clock.Now < r.quietSince+int64(recountInterval) {
		t.checkLater(r, pollInterval)
		return
	}
	r.quietSince = t.Clock.Now
	t.query(r, func(ctx context.Context) { t.Services.complete(ctx, c) }, func() {
		t.revalidate(r, c)
		t.finishCheck(r, c)
	})
}

func (t *Table) finishCheck(r *run, c *snapshot) {
	t.conclude(r, c)
	isFailed := r.State == protocol.ExecutionFailed
	switch {
	case r.uncommitted > 0:
	case r.Summary == nil && r.hasUncheckedDeadLetters(c):
		t.deleteObsolete(r, c)
	case c.isIdle() && isFailed:
		r.interval = failedInterval
		if window := t.resumeWindow(r); window > 0 {
			r.interval = min(window, r.interval)
		}
		t.checkLater(r, r.interval)
		r.notify()
	case c.isIdle() && r.State == protocol.ExecutionOpen:
		r.notify()
	case isFailed && r.changed == nil:
		t.checkLater(r, hintInterval)
	case c.doubt != "" || c.isRedriving || c.total().InHandover > 0:
		t.checkLater(r, pollInterval)
	case t.onlyAwaitsSignals(r): // there can be very many of them
		r.interval *= 8
		t.checkLater(r, failedInterval)
	default:
		t.checkLater(r, t.checkLimit(r))
	}
}
