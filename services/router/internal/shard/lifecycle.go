package shard

import (
	"math"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// Opened restores the shard's state from its replayed ledger.
func (sh *shard) Opened(led *ledger.Ledger) {
	sh.ledger, sh.builtinStore = led, sh.env.Builtin.Open(led, sh)
	sh.setTime(time.Now())
	sh.wire()
	sh.openHistory()
	sh.joins.Open()
	sh.signals.Open()
	sh.onceKeys.Open()
	sh.items.Open()
	sh.stores.Open(sh.builtinStore, led.Epoch())
	sh.queues.Open()
	sh.shareConcurrency()
	sh.issuer.Open()
	sh.queues.Draining, sh.queues.RefusesPublishes = sh.handle.opensDraining || sh.handle.isPaused, sh.handle.opensDraining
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
		if !sh.forwardEndJob(e) {
			sh.restoreEntry(e)
		}
	}
	sh.remote.Outbox.Open()
	sh.executions.Open()
	sh.remote.Trimmer.Open()
	sh.openEndings()
	sh.remote.Migrator.PlaceAll() // queues may have been assigned to other brokers while the shard had no owner
	sh.beginRecovery()
	for _, q := range configured {
		q.ApplyOptions()
	}
	sh.queues.Routes.ServeNewQueues()
	sh.remote.DeactivateIfUnused()
	sh.admission.PublishGauges()
}

// beginRecovery starts the wait for the workers' reports. A paused shard has no deliveries, so it shows its messages as ready.
func (sh *shard) beginRecovery() {
	sh.recovery.Begin()
	if !sh.handle.isPaused {
		return
	}
	for _, q := range sh.queues.All() {
		if q.IsRecovering() {
			q.FinishRecovery()
		}
	}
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

func (sh *shard) setTime(now time.Time) {
	sh.clock.Now, sh.clock.Wall = sh.env.Clock.At(now), meshtime.At(now).UnixNano()
}

// drain stops the shard from accepting publishes, dispatching, and consuming from brokers.
func (sh *shard) drain() {
	sh.queues.RefusesPublishes = true
	sh.stopDeliveries()
}

func (sh *shard) stopDeliveries() {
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
	sh.history.Close()
	sh.env.Limits.SetHistory(&sh.historyUsage, wire.Usage{})
	sh.remote.Stores.Close()
	sh.receipts.Flush()
	sh.tracker.Close()
	sh.queues.Routes.Close()
	sh.jobs.Close()
	sh.queues.Permits.Close()
	sh.admission.Close()
}
