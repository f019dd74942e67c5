// Package shard runs the event loop that connects the components of one shard. shard.go shows the path of a message
// through them, and tick.go lists their periodic work.
package shard

import (
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/history"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/internal/admin/inspect"
	"github.com/waybill-mq/waybill/services/router/internal/admin/stall"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/delivery"
	"github.com/waybill-mq/waybill/services/router/internal/delivery/jobend"
	"github.com/waybill-mq/waybill/services/router/internal/delivery/result"
	"github.com/waybill-mq/waybill/services/router/internal/execution"
	"github.com/waybill-mq/waybill/services/router/internal/execution/backpressure"
	"github.com/waybill-mq/waybill/services/router/internal/execution/endjob"
	"github.com/waybill-mq/waybill/services/router/internal/execution/followup"
	"github.com/waybill-mq/waybill/services/router/internal/execution/item"
	"github.com/waybill-mq/waybill/services/router/internal/execution/join"
	"github.com/waybill-mq/waybill/services/router/internal/execution/late"
	"github.com/waybill-mq/waybill/services/router/internal/execution/room"
	"github.com/waybill-mq/waybill/services/router/internal/execution/signal"
	"github.com/waybill-mq/waybill/services/router/internal/failure"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/queue/concurrency"
	"github.com/waybill-mq/waybill/services/router/internal/queue/routerate"
	"github.com/waybill-mq/waybill/services/router/internal/remote"
	"github.com/waybill-mq/waybill/services/router/internal/remote/spill"
	"github.com/waybill-mq/waybill/services/router/internal/staging"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
	"github.com/waybill-mq/waybill/services/router/internal/topic"
	"github.com/waybill-mq/waybill/services/router/invariant"
)

// shard owns one ledger and connects the components that serve its queues. It runs on the ledger's
// goroutine, so neither it nor its components need locks. Other goroutines use its Handle.
type shard struct {
	env          *Env
	handle       *Handle
	ledger       *ledger.Ledger
	builtinStore *builtin.Store
	clock        clock.Tick
	executions   execution.Table
	emitter      followup.Emitter
	pressure     backpressure.Controller
	joins        join.Table
	late         late.Table
	room         room.Scheduler
	signals      signal.Table
	endJobs      endjob.Table
	jobEnds      jobend.Reporter
	onceKeys     staging.OnceKeys
	items        item.Table
	results      result.Table
	finder       result.Finder

	stores stores.Set
	remote remote.Component

	queues    queue.Table
	backlog   queue.Backlog
	consumers queue.Consumers
	jobs      queue.JobRouter
	selector  queue.Selector
	keys      staging.UniqueKeys
	reviser   staging.Reviser
	issuer    routerate.Issuer

	concurrency concurrency.Issuer

	tracker     delivery.Tracker
	sender      delivery.Sender
	outcomes    delivery.Outcomes
	auditor     delivery.Auditor
	recovery    delivery.Recovery
	inventory   delivery.Inventory
	quarantine  delivery.Quarantine
	revalidator delivery.Revalidator
	expirer     delivery.Expirer

	decider     failure.Decider
	actions     failure.Actions
	mover       failure.Mover
	blocks      failure.Blocks
	diversions  failure.Diversions
	pausedAdmin failure.PausedAdmin
	notices     failure.Notices

	bindings topic.Bindings
	orphans  topic.Orphans

	stager    staging.Stager
	admission staging.Admission
	receipts  staging.Receipts

	history      history.Archive
	historyUsage wire.Usage // see limits.Enforcer.SetHistory

	stalls    stall.Detector
	inspector inspect.Inspector
	controls  Controls
	reader    shardhost.Reader // loads messages for peeks, exports and recovery

	steps       []step
	checker     invariant.Checker
	hasMoreWork bool // the next tick must follow immediately
}

// event is a unit of work for a shard's goroutine: a *staging.Publication, a *nats.Msg with an
// outcome, or a funcEvent.
type event any

// funcEvent adapts a function to an event. It is meant for infrequent events, because the closure
// allocates.
type funcEvent func(sh *shard)

// Handle applies events in order. The methods below it follow the path of a message, which
// docs/development/code-map.md traces from its publish to its join.
func (sh *shard) Handle(events []event) {
	sh.setTime(time.Now())
	for _, e := range events {
		switch e := e.(type) {
		case *staging.Publication:
			sh.stager.Submit(e)
		case *nats.Msg:
			sh.outcomes.Handle(e)
		case funcEvent:
			e(sh)
		}
	}
}

// Committed passes a completed ledger commit to the component that requested it. The builtin store
// translates message commits into the broker.Shard callbacks that all stores use.
func (sh *shard) Committed(c *ledger.Commit) {
	if len(c.Entries) > 0 && c.Entries[0].IsResult() {
		sh.results.Committed(c)
		return
	}
	if len(c.Entries) > 0 && c.Entries[0].IsRecord() {
		sh.recordCommitted(c)
		return
	}
	sh.queues.Delayed.Committed(c)
	if len(c.Entries) > 0 && c.Entries[0].Unique {
		sh.keys.Committed(c)
	}
	switch tag := c.Tag.(type) {
	case *spill.Handover:
		sh.onTransferred(tag, c)
	case *spill.Transfer:
		sh.remote.Transferrer.Committed(tag, c)
	case broker.CommitNotifier:
		tag.Committed()
	default:
		if len(c.Entries) == 0 || !sh.forwardEndJob(c.Entries[0]) {
			sh.builtinStore.Committed(c)
		}
	}
}

// Stored acknowledges a publish that a store has confirmed.
func (sh *shard) Stored(tag any, r broker.Receipt) { sh.stager.OnStored(tag, r) }

// Rejected refuses a publish that a store did not accept.
func (sh *shard) Rejected(tag any, err error) { sh.stager.OnRejected(tag, err) }

// Arrived adds a new entry to its queue, or delays, discards or dead-letters it as its
// state requires.
func (sh *shard) Arrived(e *broker.Entry, m *broker.Message) {
	if q := sh.queues.Of(e); !sh.removeIfEnded(q, e, m) {
		sh.executions.Start(q.Name)
		sh.arriveNew(q, e, arrival{origin: fromLedger, message: m})
	}
}

// Received is like Arrived for the delivery of a remote broker.
func (sh *shard) Received(e *broker.Entry, m *broker.Message) {
	q := sh.queues.Of(e)
	if sh.remote.SettleIfTransferred(q, e) || sh.remote.Outbox.SettleIfAhead(q, e, m) {
		return
	}
	if sh.items.Remote.IsSkipped(e, m) {
		sh.mover.RefuseSkipped(e, m)
		return
	}
	if m.Number == 0 { // a numbered message was already pending
		sh.executions.Start(q.Name)
	}
	sh.remote.Spiller.OnArrived(q)
	sh.joins.RestoreHeaders(q.Name, m)
	sh.queues.ApplyArrivalOptions(q, e, m)
	sh.arriveNew(q, e, arrival{origin: fromBroker, message: m})
}

// ResumePaused adds a paused entry to its queue when it is due. A scheduled message gets here if the retry service has
// never started. Its metadata is rewritten first, so that the shard's next owner knows that it may be running.
func (sh *shard) ResumePaused(q *queue.Queue, e *broker.Entry) {
	if failure.AwaitsHandover(e) && sh.builtinStore.Return(e, sh.builtinStore.Meta(e)) {
		sh.tracker.HoldUntilRecorded(e)
		return
	}
	sh.remoteFor(q, e).Enqueue(q, e)
}

// onTransferred runs when a message from a remote broker has been committed to the ledger. It
// settles the original on the broker and passes the ledger's copy to the retry or DLQ service.
func (sh *shard) onTransferred(t *spill.Handover, c *ledger.Commit) {
	t.OnStored()
	if c.Duplicate {
		return
	}
	e := c.Entries[0]
	q := sh.queues.Of(e)
	sh.track(e)
	sh.arrive(q, e, arrival{origin: fromTransfer, transfer: t})
}

// OnSpilled runs when e, the ledger's copy of a remote entry, has taken that entry's place in its queue.
func (sh *shard) OnSpilled(e *broker.Entry) {
	q := sh.queues.Of(e)
	sh.track(e)
	sh.arrive(q, e, arrival{origin: fromSpill})
}

// Insert adds a ledger entry to its remote FIFO queue, because the earlier messages of its group have finished.
func (sh *shard) Insert(q *queue.Queue, e *broker.Entry, joinedAt int64) {
	if sh.diversions.Covers(q, e, joinedAt) {
		sh.diversions.DivertArrival(e)
	} else {
		sh.Returned(e)
	}
}

// Limits of one dispatch, so that events are not starved.
const (
	maxDeliveriesPerTick    = 2048
	maxDeliveryBytesPerTick = 4 << 20
)

// dispatch delivers messages round robin, one per queue, so that a backlog does not delay
// other queues. The selector picks each entry and its consumer and passes them to the sender.
// It reports whether more work is ready immediately.
func (sh *shard) dispatch() bool {
	if sh.queues.Draining || sh.queues.Rates.IsSaved() || sh.sender.IsStalled() || !sh.queues.HasRound() {
		return false
	}
	if !sh.handle.HoldsLease() { // another router may own the shard and deliver the same messages
		sh.sender.Stall()
		return false
	}
	defer sh.sender.Flush()
	for range maxDeliveriesPerTick {
		q := sh.queues.NextInRound()
		if q == nil {
			return false
		}
		if sh.selector.DeliverNext(q) {
			sh.queues.MarkDispatchable(q)
		}
		if sh.sender.IsStalled() {
			return false
		}
		if sh.sender.Unflushed() >= maxDeliveryBytesPerTick {
			break
		}
	}
	return sh.queues.HasRound()
}

// deliver sends e to c's worker, unless e is superseded, has expired or must wait for its unique key.
func (sh *shard) deliver(e *broker.Entry, c *queue.Consumer, m *broker.Message) {
	if m.Number != 0 && sh.stores.Of(e).IsSuperseded(e) {
		sh.backlog.Settle(e, sh.queues.Of(e), ledger.Discarded)
	} else if !sh.expirer.DiscardIfExpired(e, m) && !sh.keys.HoldSuccessor(e) {
		sh.sender.Deliver(e, c, m)
	}
}

// Loaded passes a loaded body to the peeks and exports that wait for it, or else to the builtin store. If the
// entry is also being loaded for delivery, that load has a result of its own.
func (sh *shard) Loaded(e *ledger.Entry, m *message.Message, meta message.Meta, err error) {
	if !sh.reader.Deliver(e, m, meta, err) && e.IsMessage() {
		sh.builtinStore.Loaded(e, m, err)
	}
}

// Read receives a body that dispatch has requested.
func (sh *shard) Read(e *broker.Entry, m *broker.Message, err error) { sh.backlog.OnLoaded(e, m, err) }

// OnSettling runs before a settlement is staged.
func (sh *shard) OnSettling(e *broker.Entry, q *queue.Queue, cause ledger.Counter) {
	sh.executions.Touch(q.Name)
	if cause == ledger.Acknowledged {
		sh.late.OnAcknowledged(e)
	}
	if cause == ledger.ExpiredUnstarted {
		sh.items.NoteCause(e, cause)
	}
	if cause != ledger.Moved && !sh.stores.Of(e).IsSuperseded(e) { // a moved message is still pending on its broker
		sh.results.Settling(e, q, cause)
	}
}

// Settled advances e's group after e's settlement is committed.
func (sh *shard) Settled(e *broker.Entry) {
	sh.queues.Of(e).MarkFinished(e)
	if !sh.items.IsDead(e.Queue.Name, e.ID) { // otherwise e was a superseded copy of that dead letter
		sh.blocks.OnSettled(e)
	}
}

// Returned puts a requeued entry back in its queue, or pauses it until it is due.
func (sh *shard) Returned(e *broker.Entry) {
	q := sh.queues.Of(e)
	sh.tracker.Free(e)
	sh.arrive(q, e, arrival{origin: fromReturn})
}

// HandoverStarted removes an entry from its queue because its handover, the transfer to
// the retry or DLQ service, has started.
func (sh *shard) HandoverStarted(e *broker.Entry) {
	q := sh.queues.Of(e)
	sh.tracker.Free(e)
	sh.tracker.ForgetRequeues(e)
	q.BeginHandover()
	sh.mover.OnHandoverStarted(e)
	sh.blocks.SetLocation(e, false, true)
	q.MarkFinished(e)
	sh.queues.MarkDispatchable(q)
}

// HandoverDone records that e's handover has completed.
func (sh *shard) HandoverDone(e *broker.Entry) {
	sh.queues.Of(e).EndHandover()
	sh.executions.Touch(e.Queue.Name)
	sh.blocks.SetLocation(e, false, false)
}

// HandoverAborted records that e's handover may never complete.
func (sh *shard) HandoverAborted(e *broker.Entry) { sh.actions.AbortHandover(e) }

// CopyRefused moves e to the retry or DLQ service because its broker has no space for a copy.
func (sh *shard) CopyRefused(e *broker.Entry, meta broker.Meta) bool {
	if r := sh.stores.RemoteOf(e); r != nil && r.Store.IsSuperseded(e) && !sh.items.Remote.IsSkipped(e, r.Store.Message(e)) {
		return r.Store.Transfer(e, func(settle func()) bool { settle(); return true })
	}
	return sh.env.HandoverTargets.Known() && sh.remote.Handovers.Start(e, meta)
}

// Lost drops an entry that can no longer be settled on its broker.
func (sh *shard) Lost(e *broker.Entry) { sh.tracker.Drop(e) }

// IsInFlight reports whether e was sent to a worker and its outcome is not committed yet.
func (sh *shard) IsInFlight(e *broker.Entry) bool { return queue.StateOf(e) == queue.StateInFlight }

// MarkLeaving records that e is leaving its queue and must not be delivered. In a FIFO queue, e's
// successors wait until it is settled.
func (sh *shard) MarkLeaving(e *broker.Entry) {
	q := sh.queues.Of(e)
	sh.blocks.SetLocation(e, true, false)
	q.MarkOutstanding(e)
	queue.MarkSettled(e)
}

// Incoming accepts the messages that the retry and DLQ services transfer to the shard. Quotas
// apply only to new publishes.
func (sh *shard) Incoming(m *message.Message, meta *message.Meta) error {
	sh.setTime(time.Now())
	if err := sh.items.CheckReturn(meta.Queue, m.ID); err != nil {
		return err
	}
	sh.items.RestoreMembership(m, meta)
	sh.joins.RestoreHeaders(meta.Queue, m)
	sh.queues.RestoreGroup(m, meta)
	sh.queues.Remote.MarkIncoming(meta)
	return nil
}

// NextKey allocates the key for an entry received from a remote broker.
func (sh *shard) NextKey() ledger.Key { return sh.stores.NextKey() }

// Post runs f on the shard's goroutine. It returns false if the shard is closed.
func (sh *shard) Post(f func()) bool { return sh.handle.Post(f) }
