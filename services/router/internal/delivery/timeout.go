package delivery

import (
	"fmt"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// Expire ends the holds and deliveries that have timed out. It ends no delivery just after a process
// stall, when their outcomes may still be unread.
func (tr *Tracker) Expire() {
	tr.holds.expire(tr.Clock.Now)
	tr.losses.expire(tr.Clock.Now)
	tr.stallDetector.observe(tr.Clock.Now)
	if tr.Clock.Now < tr.stallDetector.graceUntil {
		return
	}
	for _, list := range tr.deadlines {
		for d := list.first; d != nil && d.Started+list.timeout <= tr.Clock.Now; d = list.first {
			tr.handleDeadline(d)
		}
	}
}

// handleDeadline ends d or postpones its deadline. If its worker enforces timeouts, the deadline is only a backstop and
// consumes no attempt, because a worker on a slow network may never have started the handler.
func (tr *Tracker) handleDeadline(d *Delivery) {
	w := d.Consumer.Worker
	switch grace := w.TimeoutGrace.Load(); {
	case grace == 0:
		tr.timeOut(d, "")
	case tr.Clock.Now < d.graceUntil, w.DefersTimeouts(), d.isExclusive() && w.IsSlow(tr.Clock.Now):
		// The handler may have started late, or the mesh may have cut its worker off. A FIFO group must wait for the
		// worker's report anyway, and would otherwise count a lost worker for each delivery that a slow one discards.
		// The extra nanosecond keeps d out of the list of another subscription, which must stay in start order.
		next := d.deadlines.timeout + grace + 1
		tr.cancelDeadline(d)
		tr.setDeadline(d, next)
	case d.isExclusive():
		d.isUnconfirmed = true
		tr.timeOut(d, "")
	default:
		tr.Queues.EntryLogger(d.Entry).Warn("worker reported no outcome or timeout in time; redelivering", "worker", w.ID)
		if !d.Consumer.Removed {
			tr.Consumers.BackOff(d.Consumer)
		}
		tr.requeueUncounted(d)
	}
}

// isExclusive reports whether other deliveries must wait for d's handler: those of its FIFO group, its unique key or a
// shared concurrency limit.
func (d *Delivery) isExclusive() bool {
	return d.Queue.IsFIFO() || d.Entry.Unique || d.Queue.Limiter.HasSharedConcurrency()
}

// confirmTimeout records that the worker has reported the timeout of the delivery t, in case t is already overdue.
func (tr *Tracker) confirmTimeout(t Token) {
	for _, d := range tr.overdue {
		if d.token == t {
			d.isUnconfirmed = false
		}
	}
}

// timeOut fails a delivery whose handler may still be running. reported is the worker's error text, if any.
func (tr *Tracker) timeOut(d *Delivery, reported string) {
	d.errorText = timeoutErrorText(d.timeout, reported)
	d.Consumer.Waste(d.Entry)
	if d.isExclusive() {
		tr.markOverdue(d)
		return
	}
	tr.releaseCapacity(d)
	tr.fail(d, protocol.Timeout, d.errorText)
}

// timeoutErrorText describes a timeout of limit nanoseconds. The limit is 0 if a previous owner sent the delivery.
// It keeps only the stack of the text that the worker has reported, so that timeouts have one cause in every SDK.
func timeoutErrorText(limit int64, reported string) string {
	text := "TIMEOUT: the handler exceeded its timeout"
	if limit > 0 {
		text = fmt.Sprintf("TIMEOUT: no reply within %v", time.Duration(limit))
	}
	if _, stack := message.SplitError(reported); stack != "" {
		return truncateErrorText(text + clientwire.StackSeparator + stack)
	}
	return text
}

// NextDeadline returns when the next delivery or hold times out.
func (tr *Tracker) NextDeadline() int64 {
	next := tr.holds.nextDeadline()
	for _, list := range tr.deadlines {
		if list.first != nil {
			next = min(next, max(list.first.Started+list.timeout, tr.stallDetector.graceUntil))
		}
	}
	return next
}

// PlanWakeup records the latest time of the next tick, so that a process stall can be detected.
func (tr *Tracker) PlanWakeup(at int64) { tr.stallDetector.plannedWakeup = at }

// markOverdue tracks an exclusive delivery that has timed out but may still be running. It no longer
// counts against its consumer's concurrency. The retry of any other may overlap the timed-out
// handler. A FIFO group or a unique key must not run twice at once, so it waits until the handler
// replies, the worker no longer reports the delivery, or the worker is lost. The result is a
// timeout, unless the delivery is unconfirmed.
func (tr *Tracker) markOverdue(d *Delivery) {
	d.stage = stageOverdue
	tr.cancelDeadline(d)
	d.Consumer.Release(d.Entry, nil)
	tr.overdue = append(tr.overdue, d)
	tr.nextOverduePoll = tr.Clock.Now
	tr.Queues.MarkDispatchable(d.Queue)
}

// finishOverdue records that d's handler has stopped, and reports the failure to the retry service
// unless d is a placeholder.
func (tr *Tracker) finishOverdue(d *Delivery) {
	tr.overdue = slices.DeleteFunc(tr.overdue, func(x *Delivery) bool { return x == d })
	d.Consumer.Worker.InFlight.Add(-1)
	if d.isRival {
		d.Queue.EndDelivery(d.Entry)
		tr.Queues.MarkDispatchable(d.Queue)
	}
	if d.isPlaceholder {
		d.Queue.MarkFinished(d.Entry)
		return
	}
	d.Queue.EndDelivery(d.Entry)
	tr.inFlight.Add(-1)
	if w := d.Consumer.Worker; d.isUnconfirmed { // a requeue would miss a purge or a broker's redelivery since the backstop
		tr.fail(d, protocol.WorkerLost, fmt.Sprintf("worker %s (%s) reported no outcome or timeout in time", w.ID, w.Name))
		return
	}
	tr.fail(d, protocol.Timeout, d.errorText)
}

// overdueByWorker returns w's overdue deliveries.
func (tr *Tracker) overdueByWorker(w *workers.Worker) []*Delivery {
	return collectIf(slices.Values(tr.overdue), func(d *Delivery) bool { return d.Consumer.Worker == w })
}

// stallDetector detects that the shard woke up much later than planned, because the process was
// suspended or starved. Timeouts are then postponed, so that outcomes buffered in the connection
// are read first.
type stallDetector struct {
	plannedWakeup int64 // latest planned time of the next tick; 0 before the first
	graceUntil    int64 // no delivery times out before this time
}

const (
	stallThreshold = int64(time.Second)     // lateness that counts as a stall
	stallGrace     = int64(2 * time.Second) // time to read the buffered outcomes
)

// observe checks for a stall. It is called on every tick.
func (s *stallDetector) observe(now int64) {
	if s.plannedWakeup > 0 && now-s.plannedWakeup >= stallThreshold {
		s.graceUntil = now + stallGrace
	}
}
