package shard

import (
	"math"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// Opened restores the shard's state from its replayed ledger.
func (sh *shard) Opened(led *ledger.Ledger) {
	sh.ledger, sh.builtinStore = led, sh.env.Builtin.Open(led, sh)
	sh.setTime(time.Now())
	sh.wire()
	sh.joins.Open()
	sh.onceKeys.Open()
	sh.items.Open()
	sh.stores.Open(sh.builtinStore, led.Epoch())
	sh.queues.Open()
	sh.issuer.Open()
	sh.queues.Draining = sh.handle.opensDraining
	if l := sh.env.Limits.Limits; l.QueueMessages > 0 || l.QueueBytes > 0 {
		sh.queues.Delayed.Open(&sh.queues, led.Queues(), sh.countDelayed)
	}
	sh.backlog.Open()
	sh.keys.Open()
	sh.results.Open(led.Results())
	sh.jobs.Open()
	sh.tracker.Open(led.Secret())
	sh.sender.Open()
	sh.remote.Open()
	sh.queues.Fences.Restore(sh.env.Definitions.LoadedRevision())
	sh.blocks.Restore()
	sh.diversions.Restore()
	sh.controls.Pauses.Restore()
	sh.controls.Canceler.Restore()
	configured := sh.queues.RestoreOptions()
	sh.bindings.Restore()
	for e := range led.Entries() {
		if !sh.forwardCompletion(e) {
			sh.restoreEntry(e)
		}
	}
	sh.remote.Outbox.Open()
	sh.executions.Open()
	sh.remote.Migrator.PlaceAll() // queues may have been assigned to other brokers while the shard had no owner
	sh.recovery.Begin()
	for _, q := range configured {
		q.ApplyOptions()
	}
	sh.queues.Routes.ServeNewQueues()
	sh.remote.DeactivateIfUnused()
	sh.admission.PublishGauges()
}

// restoreEntry restores a message that a previous owner of the shard left in the ledger. A message
// that was deliverable may still be running on a worker, so it is held back until the workers have
// reported their deliveries.
func (sh *shard) restoreEntry(e *broker.Entry) {
	q := sh.queues.Of(e)
	sh.track(e)
	if e.Decided {
		q.ResumeHandover()
		return
	}
	sh.items.Restore(e)
	sh.results.Resumed(q.Name, e.ID, math.MaxUint32)
	if e.Unique {
		sh.keys.Add(e)
	}
	if !sh.removeIfEnded(q, e, nil) {
		sh.arrive(q, e, arrival{origin: fromReplay})
	}
}

// Tick runs the shard's timers, dispatches messages and returns the time of the next tick.
func (sh *shard) Tick(now time.Time) time.Time {
	sh.setTime(now)
	sh.receipts.Flush()
	sh.receipts.ObserveLatencies(sh.clock.Wall)
	released := sh.stager.ReleaseHeld()
	sh.tracker.Expire()
	sh.mover.Tick()
	sh.backlog.ResumeDue()
	sh.queues.ReleaseThrottled()
	sh.consumers.Tick()
	sh.queues.Delayed.Tick()
	sh.emitter.Tick()
	sh.remote.Losses.Tick()
	sh.items.Tick()
	for _, skip := range sh.items.TakeNewSkips() {
		sh.blocks.RemoveBlocker(skip.Queue.Name, skip.ID)
	}
	sh.joins.Tick()
	sh.queues.FlushCounts()
	sh.executions.Tick()
	if sh.diversions.Resume() {
		sh.recovery.Tick()
	}
	sh.bindings.Tick()
	sh.orphans.Tick()
	sh.auditor.Tick()
	sh.jobs.Tick()
	sh.blocks.Tick()
	sh.decider.Tick()
	sh.remote.Migrator.Tick()
	sh.remote.Outbox.Tick()
	sh.quarantine.Tick()
	sh.queues.Routes.ExpireOptions()
	sh.queues.Routes.TrimIdle()
	sh.expirer.Tick()
	sh.keys.Tick()
	sh.results.Tick()
	sh.pressure.Tick()
	sh.queues.Routes.ServeNewQueues()
	sh.remote.Appender.Tick()
	sh.issuer.Tick()
	sh.queues.Permits.Tick()
	more := sh.dispatch()
	more = sh.queues.Permits.Flush() || more
	sh.queues.Routes.ReleaseUnusedSlots(more)
	sh.remote.Spiller.Tick()
	sh.queues.FlushCounts()
	sh.stalls.Tick()
	sh.remote.Accounts.RecordCleanStop()
	sh.admission.PublishGauges()
	pause := int64(0)
	if !more && !released { // a released duplicate needs no commit, so nothing else would release its successors
		pause = sh.nextTick()
	}
	sh.tracker.PlanWakeup(sh.clock.Now + pause)
	return now.Add(time.Duration(pause))
}

func (sh *shard) setTime(now time.Time) {
	sh.clock.Now, sh.clock.Wall = sh.env.Clock.At(now), meshtime.At(now).UnixNano()
}

// idleInterval is the longest time between two ticks.
const idleInterval = 10 * time.Second

// nextTick returns the nanoseconds until the earliest deadline.
func (sh *shard) nextTick() int64 {
	next := min(
		sh.clock.Now+int64(idleInterval), sh.tracker.NextDeadline(), sh.backlog.NextDeadline(), sh.consumers.NextDeadline(),
		sh.recovery.NextDeadline(), sh.bindings.NextDeadline(), sh.auditor.NextDeadline(),
		sh.jobs.NextDeadline(), sh.blocks.NextDeadline(), sh.decider.NextDeadline(), sh.remote.Migrator.NextDeadline(),
		sh.quarantine.NextDeadline(), sh.sender.NextDeadline(), sh.remote.Spiller.NextDeadline(), sh.stalls.NextDeadline(),
		sh.queues.NextRateDeadline(), sh.queues.Routes.NextTrim(), sh.executions.NextDeadline(), sh.emitter.NextDeadline(),
		sh.expirer.NextDeadline(), sh.queues.Delayed.NextDeadline(), sh.results.NextDeadline(),
		sh.remote.Appender.NextDeadline(), sh.joins.NextDeadline(), sh.pressure.NextDeadline(),
		sh.issuer.NextDeadline(), sh.queues.Permits.NextDeadline(), sh.remote.Outbox.NextDeadline(), sh.remote.Losses.NextDeadline(),
	)
	return max(0, next-sh.clock.Now)
}

// drain stops the shard from accepting publishes, dispatching, and consuming from brokers.
func (sh *shard) drain() {
	sh.queues.Draining = true
	for _, q := range sh.queues.All() {
		sh.queues.Remote.UpdateDemand(q)
	}
}

// Closed shuts the shard down. tags identifies the ledger records that were certainly not written,
// and Closed refuses the publishes among them. Publishes whose write was in progress get no reply,
// because their result is unknown.
func (sh *shard) Closed(_ error, tags []any) {
	sh.stager.RefuseAll(tags)
	sh.bindings.Waiters.FailWaiters()
	sh.executions.Close()
	sh.remote.Stores.Close()
	sh.receipts.Flush()
	sh.tracker.Close()
	sh.queues.Routes.Close()
	sh.queues.Permits.Close()
	sh.admission.Close()
}
