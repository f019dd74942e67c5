package failure

import (
	"cmp"
	"slices"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Mover moves messages out of their queues, to be delayed or dead-lettered. Scheduled messages are
// handed over (transferred) to the retry service, which holds them without consuming an attempt.
// Until that service has started once, its shards are unknown, and the messages wait in the
// router's shard.
type Mover struct {
	Clock      *clock.Tick
	Stores     *stores.Set
	Queues     *queue.Table
	Backlog    *queue.Backlog
	Targets    shardenv.Targets
	Executions shardenv.Executions
	// Tracer is nil if tracing is disabled.
	Tracer *tracing.Tracer
	// OnDeadLettered, unless nil, is called once a store has accepted a dead letter. remote is its message if it comes
	// from a remote broker, and otherwise nil.
	OnDeadLettered func(e *broker.Entry, remote *broker.Message, meta *broker.Meta)

	// Notices may be nil.
	Notices *Notices

	loggedByWorker *broker.Entry          // the entry that Actions is dead-lettering, if its worker knows that
	handedOver     bool                   // the entries that waited for the retry service were handed over
	scheduling     map[*broker.Entry]bool // the entries that their queues count in Scheduling
	skipped        []func()               // calls of RefuseSkipped that wait for the DLQ shards
}

// DeadLetter moves e to its broker's DLQ, or to the DLQ service if the broker cannot store the dead
// letter. If neither can, e stays in its remote queue. It returns false if the shard no longer holds
// e or the DLQ shards are unknown.
func (mv *Mover) DeadLetter(e *broker.Entry, meta broker.Meta) bool {
	if meta.Reason != protocol.ReasonDiverted { // DeadLetterSuccessors records its own event
		meta.AddEvent(message.Event{Kind: message.EventDeadLettered, At: mv.Clock.Wall, Generation: e.Generation, Attempt: e.Attempt, Reason: meta.Reason})
	}
	store := mv.Stores.Of(e)
	var remote *broker.Message
	if !store.KeepsHistory() {
		remote = store.Message(e)
	}
	content := store.Message(e)
	inStore := func() bool {
		isStaged := store.DeadLetter(e, meta)
		if isStaged && remote != nil {
			mv.traceRemoteDeadLetter(e, remote, &meta)
		}
		return isStaged
	}
	var isStaged bool
	if mv.Backlog.HasEndJob(e) { // only the ledger can store the dead letter together with the on_end job
		isStaged = mv.Backlog.JobEnds.DeadLetter(e, &meta, func() bool { return mv.Queues.Remote.HandOver(e, meta) || inStore() })
	} else {
		isStaged = inStore() || mv.Queues.Remote.HandOver(e, meta)
	}
	if !mv.countIf(isStaged, e, ledger.DeadLettered) {
		return mv.keep(e, meta)
	}
	if mv.OnDeadLettered != nil {
		mv.OnDeadLettered(e, remote, &meta)
	}
	if mv.Notices != nil && e != mv.loggedByWorker {
		mv.Notices.Add(e, content, &meta)
	}
	return true
}

// keep leaves a remote message that is too large for a dead letter unsettled, and delays it until an operator
// releases or cancels it.
func (mv *Mover) keep(e *broker.Entry, meta broker.Meta) bool {
	meta.Error = "too large to be dead-lettered as " + string(meta.Reason) + ": " + meta.Error
	meta.Reason, meta.Due, meta.History = "", broker.DueKept, mv.Stores.Of(e).Meta(e).History
	meta.Attempt++ // a worker would repeat its outcome for the same attempt, without running the handler
	if !stores.IsRemote(e) || !mv.Stores.Of(e).Return(e, meta) {
		return false
	}
	mv.Queues.Of(e).MarkOutstanding(e)
	return true
}

// RejectNonJob dead-letters a message in a job queue that names no function to run. Such a message
// was written directly to the broker by a program other than Waybill.
func (mv *Mover) RejectNonJob(e *broker.Entry) {
	meta := mv.Stores.Of(e).Meta(e)
	meta.Reason, meta.Error = protocol.ReasonRejected, "the message has no function in the header "+protocol.HeaderFunction+": enqueue a job instead, or discard the message"
	meta.LastFailure, meta.FirstFailure, meta.Due = mv.Clock.Wall, mv.Clock.Wall, 0
	mv.DeadLetter(e, meta)
	queue.MarkSettled(e)
}

// RefuseRedrive dead-letters a redriven message whose unique key is held. It returns false if the DLQ shards are unknown.
func (mv *Mover) RefuseRedrive(e *broker.Entry) bool {
	meta := mv.Stores.Of(e).Meta(e)
	meta.Reason, meta.Error = protocol.ReasonKeyHeld, "another message holds the unique key: redrive again when that message has finished, or discard this one"
	meta.LastFailure, meta.FirstFailure, meta.Due = mv.Clock.Wall, mv.Clock.Wall, 0
	return mv.Targets.Known() && mv.DeadLetter(e, meta)
}

// RefuseSkipped dead-letters a message that has returned although its execution has skipped it. If m is not nil, the
// dead letter gets its earlier reason and error back from the history.
func (mv *Mover) RefuseSkipped(e *broker.Entry, m *broker.Message) {
	queue.MarkSettled(e)
	if !mv.Targets.Known() {
		mv.skipped = append(mv.skipped, func() { mv.RefuseSkipped(e, m) })
		return
	}
	meta := mv.Stores.Of(e).Meta(e)
	meta.Reason, meta.Error = protocol.ReasonRejected, "the execution has skipped this message, so it cannot run again"
	meta.LastFailure, meta.FirstFailure, meta.Due = mv.Clock.Wall, mv.Clock.Wall, 0
	if m != nil {
		events, _ := message.HistoryOf(m, &meta)
		for i := range events {
			meta.Reason, meta.Error = cmp.Or(events[i].Reason, meta.Reason), cmp.Or(events[i].Error, meta.Error)
		}
	}
	mv.DeadLetter(e, meta)
}

// countIf increments the counter c for e if staged is true, meaning that the store accepted the
// write. It returns staged.
func (mv *Mover) countIf(staged bool, e *broker.Entry, c ledger.Counter) bool {
	if staged {
		mv.Queues.CountWith(e, c)
	}
	return staged
}

// delay delays e until meta.Due, either on its broker or in the retry service; see prefersRetryService.
// If e is too large for the preferred location, the other one is used, and if it fits
// neither, it waits in this shard. delay returns false if the shard no longer holds e or e cannot
// be stored. An entry with a unique key always waits in this shard, because it holds its key here.
func (mv *Mover) delay(e *broker.Entry, meta broker.Meta) bool {
	store := mv.Stores.Of(e)
	if e.Unique {
		return store.Return(e, meta)
	}
	if stores.IsRemote(e) && mv.Backlog.HasEndJob(e) { // a broker deletes its delayed messages without naming them
		return mv.Queues.Remote.HandOver(e, meta) || store.Return(e, meta)
	}
	if mv.prefersRetryService(e) {
		return mv.Queues.Remote.HandOver(e, meta) || store.Retry(e, meta) || store.Return(e, meta)
	}
	return store.Retry(e, meta) || mv.Queues.Remote.HandOver(e, meta) || store.Return(e, meta)
}

// prefersRetryService reports whether e is a remote entry that should leave its broker to be delayed. The queues of a closed
// execution are deleted soon, and a crash during the deletion of a holding queue can disable RabbitMQ.
func (mv *Mover) prefersRetryService(e *broker.Entry) bool {
	r := mv.Stores.RemoteOf(e)
	return r != nil && (r.Caps.Delay == driver.DelayMesh || r.Info().HasHoldingQueues && mv.Executions.IsClosed(e.Queue.Name))
}

// DeferUntilDue hands e over to the retry service or pauses it in the shard.
func (mv *Mover) DeferUntilDue(e *broker.Entry) {
	if queue.IsScheduled(e) && !mv.mustDelayInPlace(e) && mv.handOverScheduled(e) {
		return
	}
	if mv.mustDelayInPlace(e) {
		mv.Queues.Of(e).MarkOutstanding(e)
	}
	mv.Backlog.Pause(e)
}

// mustDelayInPlace reports whether e is a remote FIFO entry, which must be delayed in the shard to
// keep its position.
func (mv *Mover) mustDelayInPlace(e *broker.Entry) bool {
	return stores.IsRemote(e) && mv.Queues.Of(e).IsFIFO()
}

// WouldOvertake reports whether the new entry e must go through the retry service even if it is already due, because
// that service may still hold earlier scheduled messages. The type of the queue is ignored, because a shard that has just
// opened does not know it.
func WouldOvertake(e *broker.Entry) bool { return e.Due > 0 && usesRetryService(e) }

// usesRetryService reports whether e is an entry of the ledger whose scheduled delay is spent in the retry service.
func usesRetryService(e *broker.Entry) bool {
	return queue.IsScheduled(e) && !stores.IsRemote(e) && !e.Unique
}

// AwaitsHandover reports whether e is a scheduled message that has neither been handed over to the retry service nor
// joined its queue. No worker can be running it. An entry that was adopted from a remote broker can also have a due time,
// but it already has a position in its queue.
func AwaitsHandover(e *broker.Entry) bool { return WouldOvertake(e) && e.IsAsPublished() }

// handOverScheduled starts moving a scheduled message out of the shard until it is due. It returns
// false if that fails, e has a unique key, or Tick has not handed over the earlier entries yet.
func (mv *Mover) handOverScheduled(e *broker.Entry) bool {
	isToRetryService := usesRetryService(e)
	if e.Unique || isToRetryService && !mv.handedOver || !mv.delay(e, mv.Stores.Of(e).Meta(e)) {
		return false
	}
	queue.MarkSettled(e)
	if isToRetryService {
		if mv.scheduling == nil {
			mv.scheduling = make(map[*broker.Entry]bool)
		}
		mv.scheduling[e] = true
		mv.Queues.Of(e).Scheduling++
	}
	return true
}

// OnHandoverStarted records that the handover of e is committed.
func (mv *Mover) OnHandoverStarted(e *broker.Entry) {
	if mv.scheduling[e] {
		delete(mv.scheduling, e)
		mv.Queues.Of(e).Scheduling--
	}
}

// Tick hands over the locally paused scheduled entries once the retry service's shards are known.
// It must run before Backlog.ResumeDue, which would add those that are due to their queues.
func (mv *Mover) Tick() {
	if mv.handedOver || !mv.Targets.Known() {
		return
	}
	mv.handedOver = true
	for _, refuse := range mv.skipped {
		refuse()
	}
	mv.skipped = nil
	paused := mv.Backlog.ExtractPaused(mv.Backlog.PausedEntries(), usesRetryService)
	// The retry service returns an entry that is already due without waiting for the others.
	slices.SortStableFunc(paused, func(a, b *broker.Entry) int { return cmp.Compare(a.Due, b.Due) })
	for _, e := range paused {
		mv.DeferUntilDue(e)
	}
}
