package router

import (
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/token"
	"github.com/waybill-mq/waybill/services/router/internal/workers"
)

// overdueTracker holds FIFO deliveries that have timed out but may still be running. In a
// concurrent queue, a retry may overlap the timed-out handler. A FIFO group must not run twice at
// once, so it waits until the handler replies, the worker no longer reports the delivery, or the
// worker is lost. The result is always a timeout, whatever the handler replies.
type overdueTracker struct {
	deliveries []*delivery
	nextPoll   int64
}

const (
	overduePollInterval = int64(protocol.LoadInterval) // between requests to a worker
	// overdueReportMargin is the age at which a delivery has certainly reached its worker.
	overdueReportMargin = int64(protocol.LoadInterval)
)

// add tracks a delivery that has timed out. It no longer counts against its consumer's concurrency.
func (t *overdueTracker) add(sh *shard, d *delivery) {
	d.errorText = timeoutErrorText(d.deadlines.timeout)
	d.stage = stageOverdue
	sh.cancelDeadline(d)
	d.consumer.inFlight--
	t.deliveries = append(t.deliveries, d)
	t.nextPoll = sh.now
	sh.markDispatchable(d.queue)
}

// finish records that d's handler has stopped, and reports the timeout to the retry service.
func (t *overdueTracker) finish(sh *shard, d *delivery) {
	t.deliveries = slices.DeleteFunc(t.deliveries, func(x *delivery) bool { return x == d })
	d.consumer.worker.InFlight.Add(-1)
	d.queue.inFlight--
	sh.inFlight.Add(-1)
	sh.requestAction(d, protocol.Timeout, d.errorText)
}

// byWorker returns w's overdue deliveries.
func (t *overdueTracker) byWorker(w *workers.Worker) []*delivery {
	var all []*delivery
	for _, d := range t.deliveries {
		if d.consumer.worker == w {
			all = append(all, d)
		}
	}
	return all
}

// tick requests in-flight reports from the workers with overdue deliveries.
func (t *overdueTracker) tick(sh *shard) {
	if len(t.deliveries) == 0 || sh.now < t.nextPoll {
		return
	}
	t.nextPoll = sh.now + overduePollInterval
	requested := make(map[*workers.Worker]bool)
	for _, d := range t.deliveries {
		if w := d.consumer.worker; !requested[w] {
			requested[w] = true
			sh.requestInFlightReport(w)
		}
	}
}

func (t *overdueTracker) nextDeadline(sh *shard) int64 {
	if len(t.deliveries) == 0 {
		return sh.now + int64(idleInterval)
	}
	return t.nextPoll
}

// finishUnreported finishes w's overdue deliveries that are missing from its report.
func (t *overdueTracker) finishUnreported(sh *shard, w *workers.Worker, requested int64, reported map[token.Token]bool) {
	for _, d := range t.byWorker(w) {
		if d.started < requested-overdueReportMargin && !reported[sh.tokenOf(d.entry)] {
			t.finish(sh, d)
		}
	}
}
