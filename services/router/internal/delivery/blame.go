package delivery

import (
	"time"

	"github.com/waybill-mq/waybill/services/router/broker"
)

const (
	// maxUncountedLosses limits the lost workers that do not count against one message. Without a limit, a message that
	// crashes workers before they report its start would never be dead-lettered.
	maxUncountedLosses = 100
	// lossRetention is how long the counts outlast the latest loss. A message can leave a remote broker unnoticed.
	lossRetention = int64(time.Hour)
	// declineMargin is the time within which a live worker has either started or declined a delivery.
	declineMargin = int64(2 * time.Second)
)

// uncountedLosses counts the workers that were lost while a message may only have been waiting in them. It is not
// stored, so a failover costs a poison message one more crash. The zero value is empty.
type uncountedLosses struct {
	byMessage map[uint64]int // by messageHash, because an entry that returns to a remote broker gets a new key
	expiresAt int64
}

// needsStartReport reports whether a lost worker has held d's message, so that d requests protocol.SignalStarted.
func (u *uncountedLosses) needsStartReport(d *Delivery) bool {
	return d.Entry.Failures().WorkerLost > 0 || u.byMessage[d.token.Message] > 0
}

// mayBeWaiting reports whether the handler of d may not have started yet.
func (d *Delivery) mayBeWaiting() bool {
	w := d.Consumer.Worker
	switch {
	case d.hasStarted:
		return false
	case d.isPrefetched, d.exceedsWorker:
		return true
	case !w.ReportsStarts.Load():
		return false
	case d.requestsStart:
		return true
	case w.LastSeen.Load() > d.Started+declineMargin:
		return false
	case d.Queue.ExpiryOf(d.Entry) != 0: // it has probably started, and only a counted loss then keeps it from expiring
		return false
	case d.IsAdopted(): // the previous owner may have prefetched it
		return true
	}
	// Other routers and queues can fill a slot that seemed free. Only a frame can request the start of the next delivery.
	sharesSlots := d.Consumer.ServesAllExecutions() || d.Queue.Jobs != nil || w.Concurrency.Load() > 0
	return sharesSlots && d.frame != 0
}

// excuse reports whether d, whose worker was lost, returns to its queue uncounted, and records that.
func (u *uncountedLosses) excuse(d *Delivery, now int64) bool {
	if w := d.Consumer.Worker; d.Started-w.LastSeen.Load() > w.LivenessTimeout() {
		return true // w had timed out before d was sent. Until a registry removes w, this repeats every few seconds.
	}
	if !d.mayBeWaiting() || u.byMessage[d.token.Message] >= maxUncountedLosses {
		return false
	}
	if u.byMessage == nil {
		u.byMessage = make(map[uint64]int)
	}
	u.byMessage[d.token.Message]++
	u.expiresAt = now + lossRetention
	return true
}

func (u *uncountedLosses) forget(e *broker.Entry) {
	if len(u.byMessage) > 0 {
		delete(u.byMessage, messageHash(e))
	}
}

func (u *uncountedLosses) expire(now int64) {
	if now >= u.expiresAt {
		u.byMessage = nil
	}
}
