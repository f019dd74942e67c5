package shard

import (
	"fmt"
	"time"

	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/invariant"
)

// idleInterval is the longest time between two ticks.
const idleInterval = 10 * time.Second

// step is one part of a tick.
type step struct {
	run func()
	// deadline returns when run must be called next, as a clock.Clock value or clock.Never. It is nil if only events and
	// other steps create work for the step.
	deadline func() int64
	// isRemote marks a step of the remote component, which is skipped while that is inactive.
	isRemote bool
}

// newSteps returns the steps of every tick, in their order. To add periodic work to a shard, add it here.
func (sh *shard) newSteps() []step {
	return []step{
		// Finish the publishes of the last commit, and stage those that have waited.
		{run: sh.receipts.Flush},
		{run: func() { sh.receipts.ObserveLatencies(sh.clock.Wall) }},
		{run: sh.releaseHeld},

		// Time out deliveries, and return the messages and consumers whose delays have ended.
		{run: sh.tracker.Expire, deadline: sh.tracker.NextDeadline},
		{run: sh.mover.Tick}, // before ResumeDue, which would deliver the scheduled entries that it hands over
		{run: sh.backlog.ResumeDue, deadline: sh.backlog.NextDeadline},
		{run: sh.queues.ReleaseThrottled, deadline: sh.queues.NextRateDeadline},
		{run: sh.consumers.Tick, deadline: sh.consumers.NextDeadline},
		{run: sh.queues.Delayed.Tick, deadline: sh.queues.Delayed.NextDeadline},

		// Advance the executions: store follow-ups, account for items and signals, release joins and decide outcomes.
		{run: sh.emitter.Tick, deadline: sh.emitter.NextDeadline},
		{run: sh.remote.Losses.Tick, deadline: sh.remote.Losses.NextDeadline, isRemote: true},
		{run: sh.late.Tick},
		{run: sh.items.Tick},
		{run: sh.unblockSkipped},
		{run: sh.signals.Tick, deadline: sh.signals.NextDeadline},
		{run: sh.joins.Tick, deadline: sh.joins.NextDeadline},
		{run: sh.queues.FlushCounts}, // the executions read the counters
		{run: sh.executions.Tick, deadline: sh.executions.NextDeadline},

		// Send the requests to workers, other services and brokers that are due.
		{run: sh.resumeRecovery, deadline: sh.recovery.NextDeadline},
		{run: sh.inventory.Tick, deadline: sh.inventory.NextDeadline},
		{run: sh.bindings.Tick, deadline: sh.bindings.NextDeadline},
		{run: sh.orphans.Tick},
		{run: sh.auditor.Tick, deadline: sh.auditor.NextDeadline},
		{run: sh.endJobs.Tick, deadline: sh.endJobs.NextDeadline}, // after the inventory and the auditor, which end its holds
		{run: sh.jobs.Tick, deadline: sh.jobs.NextDeadline},
		{run: sh.blocks.Tick, deadline: sh.blocks.NextDeadline},
		{run: sh.decider.Tick, deadline: sh.decider.NextDeadline},
		{run: sh.remote.Migrator.Tick, deadline: sh.remote.Migrator.NextDeadline, isRemote: true},
		{run: sh.remote.Outbox.Tick, deadline: sh.remote.Outbox.NextDeadline, isRemote: true},
		{run: sh.remote.Kept.Tick, deadline: sh.remote.Kept.NextDeadline, isRemote: true},
		{run: sh.remote.Trimmer.Tick, deadline: sh.remote.Trimmer.NextDeadline, isRemote: true},
		{run: sh.notices.Tick, deadline: sh.notices.NextDeadline},
		{run: sh.quarantine.Tick, deadline: sh.quarantine.NextDeadline},

		// Remove what has expired or was replaced, so that it is not delivered.
		{run: sh.queues.Routes.ExpireOptions},
		{run: sh.queues.Routes.TrimIdle, deadline: sh.queues.Routes.NextTrim},
		{run: sh.expirer.Tick, deadline: sh.expirer.NextDeadline},
		{run: sh.keys.Tick},
		{run: sh.results.Tick, deadline: sh.results.NextDeadline},
		{run: sh.tickHistory, deadline: sh.nextHistoryExpiry},

		// Decide which queues may deliver, and deliver.
		{run: sh.room.Tick, deadline: sh.room.NextDeadline},
		{run: sh.pressure.Tick, deadline: sh.pressure.NextDeadline},
		{run: sh.queues.Routes.ServeNewQueues},
		{run: func() { sh.queues.Lobbies.Tick(&sh.backlog) }, deadline: sh.queues.Lobbies.NextDeadline},
		{run: sh.queues.Drains.Tick, deadline: sh.queues.Drains.NextDeadline},
		{run: sh.reviser.Tick, deadline: sh.reviser.NextDeadline}, // after Drains.Tick, which requests revisions
		{run: sh.remote.Appender.Tick, deadline: sh.remote.Appender.NextDeadline, isRemote: true},
		{run: sh.issuer.Tick, deadline: sh.issuer.NextDeadline},
		{run: sh.queues.Permits.Tick, deadline: sh.queues.Permits.NextDeadline},
		{run: sh.shareConcurrency},
		{run: sh.concurrency.Tick, deadline: sh.concurrency.NextDeadline},
		{run: sh.queues.Concurrency.Tick, deadline: sh.queues.Concurrency.NextDeadline},
		{run: sh.dispatchRound, deadline: sh.sender.NextDeadline},

		// Examine and record the result.
		{run: sh.remote.Spiller.Tick, deadline: sh.remote.Spiller.NextDeadline, isRemote: true},
		{run: sh.queues.FlushCounts},
		{run: sh.stalls.Tick, deadline: sh.stalls.NextDeadline},
		{run: sh.remote.Accounts.RecordCleanStop, isRemote: true},
		{run: sh.admission.PublishGauges},
	}
}

// newChecker returns the checks that tests run after the steps.
func (sh *shard) newChecker() invariant.Checker {
	return invariant.Checker{Checks: []func(*invariant.Report){
		sh.backlog.Check, sh.items.Check, sh.executions.Check,
		func(r *invariant.Report) { sh.tracker.Check(r, sh.decider.Deliveries()) },
	}}
}

// Tick runs the steps and returns the time of the next tick.
func (sh *shard) Tick(now time.Time) time.Time {
	sh.setTime(now)
	sh.hasMoreWork = false
	hasRemote := sh.queues.Remote != queue.NoRemote
	for _, s := range sh.steps {
		if hasRemote || !s.isRemote {
			s.run()
		}
	}
	if invariant.IsEnabled() {
		if err := sh.checker.Tick(); err != nil {
			invariant.Fail(fmt.Errorf("shard %s violates its invariants:\n%w", sh.ledger.Name(), err))
		}
	}
	next := sh.clock.Now
	if !sh.hasMoreWork {
		next = max(next, sh.nextDeadline(hasRemote))
	}
	sh.tracker.PlanWakeup(next)
	return now.Add(time.Duration(next - sh.clock.Now))
}

// nextDeadline returns the earliest deadline of the steps. It must follow all of them, because a step can create work for
// an earlier one.
func (sh *shard) nextDeadline(hasRemote bool) int64 {
	next := sh.clock.Now + int64(idleInterval)
	for _, s := range sh.steps {
		if s.deadline != nil && (hasRemote || !s.isRemote) {
			next = min(next, s.deadline())
		}
	}
	return next
}

func (sh *shard) releaseHeld() {
	if sh.stager.ReleaseHeld() { // a released duplicate needs no commit, so nothing else would release its successors
		sh.hasMoreWork = true
	}
}

// unblockSkipped resumes the FIFO groups whose dead letters were skipped.
func (sh *shard) unblockSkipped() {
	for _, skip := range sh.items.TakeNewSkips() {
		sh.blocks.RemoveBlocker(skip.Queue.Name, skip.ID)
	}
}

// resumeRecovery releases recovered messages, but only after the diversions that may apply to them.
func (sh *shard) resumeRecovery() {
	if sh.diversions.Resume() {
		sh.recovery.Tick()
	}
}

// dispatchRound dispatches, and then returns the permits and slots that the dispatch has not used.
func (sh *shard) dispatchRound() {
	hasMore := sh.dispatch()
	hasMore = sh.queues.Permits.Flush() || hasMore
	hasMore = sh.queues.Concurrency.Flush() || hasMore
	sh.queues.Routes.ReleaseUnusedSlots(hasMore)
	sh.hasMoreWork = sh.hasMoreWork || hasMore
}
