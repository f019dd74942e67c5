package delivery

import (
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// maxUncountedLosses limits the lost workers that do not count against one message. Without a limit, a message that
// crashes workers before they report its start would never be dead-lettered.
const maxUncountedLosses = 100

// uncountedLosses holds, by entry, the number of workers that were lost while the message may only have been waiting
// in them. It is not stored, so a failover costs a poison message at most one more crash.
type uncountedLosses map[ledger.Key]int

// needsStartReport reports whether a lost worker has held e, so that its deliveries request protocol.SignalStarted.
func (u uncountedLosses) needsStartReport(e *broker.Entry) bool {
	return e.Failures().WorkerLost > 0 || u[e.Key] > 0
}

// excuse reports whether d, whose worker was lost, returns to its queue uncounted, and records that.
func (u uncountedLosses) excuse(d *Delivery) bool {
	mayHaveWaited := d.isPrefetched || d.requestsStart && d.Consumer.Worker.ReportsStarts.Load()
	if d.hasStarted || !mayHaveWaited || u[d.Entry.Key] >= maxUncountedLosses {
		return false
	}
	u[d.Entry.Key]++
	return true
}
