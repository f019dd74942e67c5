package delivery

import (
	"cmp"
	"fmt"
	"iter"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// maxIdleDeadlineLists is the number of deadline lists beyond which empty ones are deleted.
const maxIdleDeadlineLists = 16

// Ledger is the part of ledger.Ledger that this package uses.
type Ledger interface {
	stores.Metadata
	Metadata(key string) []byte
	WorkerEpoch() uint64
	SetSettledBy(e *ledger.Entry, worker *ledger.Worker, took time.Duration)
}

// Tracker is a shard's in-flight table. It tracks each delivery from dispatch until its result is
// committed, and times it out.
type Tracker struct {
	Clock      *clock.Tick
	Queues     *queue.Table
	Backlog    *queue.Backlog
	Consumers  *queue.Consumers
	Quarantine *Quarantine
	// OnFailed receives each delivery that ends without an acknowledgement.
	OnFailed func(d *Delivery)
	Strays   Strays

	signer    tokenSigner
	deadlines map[int64]*deadlineList // running deliveries by timeout
	// overdue holds FIFO deliveries that have timed out but may still be running; see markOverdue.
	overdue         []*Delivery
	nextOverduePoll int64
	stallDetector   stallDetector
	requeueCounts   map[ledger.Key]map[uint32]requeueCount // by entry and Token.Worker
	holds           holdTable
	losses          uncountedLosses
	freeDeliveries  freeList[Delivery]
	inFlight        atomic.Int64
	unrecorded      atomic.Int64 // ended deliveries whose retry action is not committed
}

// requeueCount counts the deliveries of one entry that one worker has requeued.
type requeueCount struct {
	all      uint16 // distinguishes their tokens, and may wrap around
	canceled uint16 // excludes the declined ones
}

// Open prepares the tracker for use. secret signs the delivery tokens.
func (tr *Tracker) Open(secret [16]byte) {
	tr.signer = newTokenSigner(secret)
	tr.deadlines, tr.requeueCounts = make(map[int64]*deadlineList), make(map[ledger.Key]map[uint32]requeueCount)
}

// start records a delivery of e to c and starts its timeout.
func (tr *Tracker) start(e *broker.Entry, q *queue.Queue, c *queue.Consumer) *Delivery {
	d := tr.newDelivery(e, q)
	d.Consumer, d.Started, d.token = c, tr.Clock.Now, tokenFor(e, workerHash(c.Worker.ID)^executionHash(scope.ExecutionOf(q.Name)))
	d.token.Requeues = tr.requeueCounts[e.Key][d.token.Worker].all + q.Refusals().CountOf(e)
	d.isPrefetched, d.exceedsWorker = c.Occupy(e), c.Worker.IsFull()
	c.Worker.InFlight.Add(1)
	q.BeginDelivery(e)
	tr.inFlight.Add(1)
	d.timeout, d.startedAt = c.Timeout, tr.Clock.Wall
	tr.setDeadline(d, min(c.Timeout, math.MaxInt64/2)+c.Worker.TimeoutGrace.Load())
	if queue.IsSuspect(e) {
		tr.Quarantine.track(e, c.Worker)
	}
	return d
}

// setDeadline makes d time out when it is timeout nanoseconds old.
func (tr *Tracker) setDeadline(d *Delivery, timeout int64) {
	limit := tr.deadlines[timeout]
	if limit == nil {
		limit = &deadlineList{timeout: timeout}
		tr.deadlines[timeout] = limit
	}
	limit.add(d)
}

func (tr *Tracker) newDelivery(e *broker.Entry, q *queue.Queue) *Delivery {
	d := tr.freeDeliveries.Get()
	d.Entry, d.Queue = e, q
	queue.MarkInFlight(e, d)
	q.MarkOutstanding(e)
	return d
}

// HoldUntilRecorded treats e, which is not in flight, like a failed delivery whose retry action is
// being committed.
func (tr *Tracker) HoldUntilRecorded(e *broker.Entry) {
	queue.MarkInFlight(e, &Delivery{Entry: e, Queue: tr.Queues.Of(e), stage: stageRecording})
	tr.unrecorded.Add(1)
}

// tokenFor returns the token of a delivery of e with the given Token.Worker.
func tokenFor(e *broker.Entry, worker uint32) Token {
	return Token{
		Key: e.Key, Message: messageHash(e), Generation: e.Generation, Attempt: e.Attempt, Worker: worker,
		Redelivery: e.Failures().WorkerLost + e.Failures().Incomplete + uint16(e.Failures().Snoozes), // wraps around only after hours
	}
}

// isCurrent reports whether t identifies e's delivery. If e is not in flight, the shard's previous owner
// may have sent it to any worker.
func isCurrent(t Token, e *broker.Entry) bool {
	if d, inFlight := DeliveryOf(e); inFlight {
		return t == d.token
	}
	return isSameAttempt(t, e)
}

// isSameAttempt reports whether t identifies a delivery of e in its logged state, to any worker.
func isSameAttempt(t Token, e *broker.Entry) bool {
	t.Requeues = 0
	return t == tokenFor(e, t.Worker)
}

// Reassign passes the delivery state of a remote entry to its copy in the ledger, and reports whether
// the entry was in flight. Such a delivery continues, and its token stays valid until it ends.
func (tr *Tracker) Reassign(from, to *broker.Entry) (inFlight bool) {
	if n := tr.requeueCounts[from.Key]; n != nil {
		tr.requeueCounts[to.Key] = n
	}
	d, inFlight := DeliveryOf(from)
	if !inFlight {
		return false
	}
	d.Entry = to
	if d.Consumer != nil {
		tr.Queues.Stores.AddAlias(from.Key, to)
	}
	queue.MarkInFlight(to, d)
	queue.MarkSettled(from)
	if w := tr.Quarantine.inFlight[from]; w != nil {
		delete(tr.Quarantine.inFlight, from)
		tr.Quarantine.inFlight[to] = w
	}
	return true
}

// releaseCapacity removes d from the in-flight counts and schedules its queue for dispatch.
func (tr *Tracker) releaseCapacity(d *Delivery) {
	tr.cancelDeadline(d)
	d.Consumer.Release(d.Entry, d.sample)
	d.Consumer.Worker.InFlight.Add(-1)
	d.Queue.EndDelivery(d.Entry)
	tr.inFlight.Add(-1)
	tr.Queues.MarkDispatchable(d.Queue)
}

// cancelDeadline stops d's timeout.
func (tr *Tracker) cancelDeadline(d *Delivery) {
	d.observeQueueTime(tr.Clock)
	limit := d.deadlines
	d.unlink()
	if limit.size == 0 && len(tr.deadlines) > maxIdleDeadlineLists {
		delete(tr.deadlines, limit.timeout)
	}
}

// requeue returns an unfinished delivery to its position in the queue. It writes nothing and does
// not consume an attempt.
func (tr *Tracker) requeue(d *Delivery) {
	e, q := d.Entry, d.Queue
	d.Consumer.Waste(e)
	tr.releaseCapacity(d)
	tr.Free(e)
	q.Requeue(e)
}

// fail records that a delivery has ended without an acknowledgement and passes it to OnFailed.
func (tr *Tracker) fail(d *Delivery, outcome protocol.Outcome, text string) {
	d.stage, d.Outcome, d.errorText, d.endedAt = stageDeciding, outcome, text, tr.Clock.Wall
	d.endSpan(outcome, text)
	if d.Consumer != nil {
		d.duration = int64(d.handlerDuration(tr.Clock.Now))
	}
	if outcome != protocol.WorkerLost { // its duration is the time until the loss was detected
		d.observeOutcome(tr.Clock)
	}
	if outcome != protocol.Incompatible {
		d.Queue.Refusals().Decoded(d.Entry, d.Consumer)
	}
	d.Queue.BeginDecision()
	tr.unrecorded.Add(1)
	tr.OnFailed(d)
}

// Free resets e's state and recycles its delivery, if it has one.
func (tr *Tracker) Free(e *broker.Entry) {
	if d, ok := DeliveryOf(e); ok {
		if d.stage != stageRunning {
			tr.unrecorded.Add(-1)
		}
		if d.Consumer != nil && d.token.Key != e.Key { // see Reassign
			tr.Queues.Stores.RemoveAlias(d.token.Key)
		}
		d.endSpan(outcomeDropped, "")
		*d = Delivery{}
		tr.freeDeliveries = append(tr.freeDeliveries, d)
	}
	queue.MarkReady(e)
}

// ForgetRequeues drops the counts of requeued deliveries of an entry that is leaving the shard.
func (tr *Tracker) ForgetRequeues(e *broker.Entry) {
	tr.ForgetKey(e)
	tr.losses.forget(e)
}

// ForgetKey is like ForgetRequeues for an entry that returns to its remote broker, and will arrive again with a new key.
func (tr *Tracker) ForgetKey(e *broker.Entry) { delete(tr.requeueCounts, e.Key) }

// Requeues returns the number of e's deliveries that workers have canceled.
func (tr *Tracker) Requeues(e *broker.Entry) (total int) {
	for _, n := range tr.requeueCounts[e.Key] {
		total += int(n.canceled)
	}
	return total
}

// countRequeue records that d's worker has canceled or declined it.
func (tr *Tracker) countRequeue(d *Delivery, outcome protocol.Outcome) {
	if tr.requeueCounts[d.Entry.Key] == nil {
		tr.requeueCounts[d.Entry.Key] = map[uint32]requeueCount{}
	}
	n := tr.requeueCounts[d.Entry.Key][d.token.Worker]
	if n.all = d.token.Requeues + 1; outcome == protocol.Cancelled {
		n.canceled++
	}
	tr.requeueCounts[d.Entry.Key][d.token.Worker] = n
}

// SettleFiltered settles an entry that matches no consumer's filter.
func (tr *Tracker) SettleFiltered(e *broker.Entry, q *queue.Queue) {
	tr.ForgetRequeues(e)
	tr.Backlog.Settle(e, q, ledger.Filtered)
}

// Discard discards e and reports whether it did. It skips an entry that is already being settled,
// is awaiting a retry decision, or is moving to the ledger or to the retry or DLQ service.
func (tr *Tracker) Discard(e *broker.Entry) (discarded bool) {
	if e.Decided || queue.StateOf(e) == queue.StateSettled || tr.Queues.IsTransferring(e) {
		return false
	}
	d, inFlight := DeliveryOf(e)
	switch {
	case inFlight && d.stage != stageRunning:
		return false
	case inFlight:
		tr.abandon(d)
		tr.releaseCapacity(d)
		tr.Free(e)
	default:
		tr.Backlog.Unlink(e)
	}
	q := tr.Queues.Of(e)
	tr.ForgetRequeues(e)
	tr.Backlog.Settle(e, q, ledger.Discarded)
	return true
}

// Drop forgets an entry that can no longer be settled on its broker. The outcome of a running handler counts as
// superseded when it arrives.
func (tr *Tracker) Drop(e *broker.Entry) {
	tr.ForgetKey(e)
	d, ok := DeliveryOf(e)
	switch {
	case !ok:
		tr.Backlog.Unlink(e)
		tr.Queues.Of(e).MarkFinished(e)
	case d.stage == stageRunning:
		tr.abandon(d)
		tr.releaseCapacity(d)
		q := d.Queue
		tr.Free(e)
		q.MarkFinished(e)
	case d.stage == stageRecording: // the store remembers the decision and applies it on redelivery
		q := d.Queue
		tr.Free(e)
		q.MarkFinished(e)
	default: // failure.Actions.Apply will find that the entry is gone
	}
}

// HandleWorkerLost ends the in-flight deliveries of a lost worker.
func (tr *Tracker) HandleWorkerLost(w *workers.Worker) {
	postponed := make(map[*queue.Queue]bool)
	tr.failLost(w, func(q *queue.Queue) bool {
		if q.Hold() == queue.HoldTransfer && !postponed[q] { // w's last outcomes may be waiting for the transfer
			postponed[q] = true
			tr.Queues.AfterTransfer(q, func() { tr.failLost(w, func(other *queue.Queue) bool { return other == q }) })
		}
		return !postponed[q]
	})
}

// failLost ends the deliveries of the lost worker w in the queues for which match returns true.
func (tr *Tracker) failLost(w *workers.Worker, match func(q *queue.Queue) bool) {
	for _, d := range tr.byWorker(w) {
		if !match(d.Queue) {
			continue
		}
		if !d.Consumer.Removed {
			tr.Consumers.BackOff(d.Consumer)
		}
		if tr.losses.excuse(d, tr.Clock.Now) {
			tr.requeueUncounted(d)
			continue
		}
		tr.releaseCapacity(d)
		tr.fail(d, protocol.WorkerLost, fmt.Sprintf("worker %s (%s) was lost during the delivery", w.ID, w.Name))
	}
	for _, d := range tr.overdueByWorker(w) {
		if match(d.Queue) {
			tr.finishOverdue(d)
		}
	}
}

// requeueUncounted treats a delivery of a lost or unresponsive worker like a declined one. If the worker returns, its
// next delivery of the message has another token.
func (tr *Tracker) requeueUncounted(d *Delivery) {
	q, isRemoved := d.Queue, d.Consumer.Removed
	d.dropSpan()
	d.queueTime = nil
	tr.countRequeue(d, protocol.Declined)
	tr.requeue(d)
	if isRemoved && q.InFlight() == 0 {
		tr.Queues.Remote.UpdateDemand(q) // see Outcomes.returnToQueue
	}
}

// byWorker returns w's in-flight deliveries in key order.
func (tr *Tracker) byWorker(w *workers.Worker) []*Delivery {
	if w.InFlight.Load() == 0 {
		return nil
	}
	all := collectIf(tr.running(), func(d *Delivery) bool { return d.Consumer.Worker == w })
	slices.SortFunc(all, func(a, b *Delivery) int { return cmp.Compare(a.Entry.Key, b.Entry.Key) })
	return all
}

// collectIf returns the matching deliveries in a new slice, which stays valid while the caller ends them.
func collectIf(deliveries iter.Seq[*Delivery], match func(*Delivery) bool) (all []*Delivery) {
	for d := range deliveries {
		if match(d) {
			all = append(all, d)
		}
	}
	return all
}

// running iterates over the deliveries that have not ended or timed out.
func (tr *Tracker) running() iter.Seq[*Delivery] {
	return func(yield func(*Delivery) bool) {
		for _, list := range tr.deadlines {
			for d := list.first; d != nil; d = d.next {
				if !yield(d) {
					return
				}
			}
		}
	}
}

// Deliveries returns the running deliveries and the timed-out FIFO deliveries that may still be
// running.
func (tr *Tracker) Deliveries() []*Delivery {
	return append(slices.Collect(tr.running()), tr.overdue...)
}

// EntriesInFlight returns the messages that count toward q.InFlight.
func (tr *Tracker) EntriesInFlight(q *queue.Queue) (all []*broker.Entry) {
	for _, d := range tr.Deliveries() {
		if d.Queue == q && (!d.isPlaceholder || d.isRival) {
			all = append(all, d.Entry)
		}
	}
	return all
}

// InFlightCount returns the number of in-flight deliveries. It is safe for concurrent use.
func (tr *Tracker) InFlightCount() int64 { return tr.inFlight.Load() }

// UnsettledCount returns the number of in-flight deliveries plus the failed ones whose retry action
// is not committed. It is safe for concurrent use.
func (tr *Tracker) UnsettledCount() int64 { return tr.inFlight.Load() + tr.unrecorded.Load() }

// Close abandons the in-flight deliveries to the shard's next owner.
func (tr *Tracker) Close() {
	for _, d := range tr.Deliveries() {
		d.observeQueueTime(tr.Clock)
		d.endSpan(outcomeMoved, "")
		d.Consumer.Worker.InFlight.Add(-1)
	}
	tr.inFlight.Store(0)
}

// freeList holds values for reuse. To recycle a value, reset it and append it.
type freeList[T any] []*T

// Get returns a recycled or new value.
func (l *freeList[T]) Get() *T {
	n := len(*l)
	if n == 0 {
		return new(T)
	}
	v := (*l)[n-1]
	*l = (*l)[:n-1]
	return v
}
