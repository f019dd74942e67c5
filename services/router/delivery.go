package router

import (
	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// delivery is one attempt, from dispatch until its result is committed. During that time it is
// stored in its entry's Slot.
type delivery struct {
	entry    *broker.Entry
	queue    *queue
	consumer *consumer // nil if the consumer is unknown

	stage     deliveryStage
	started   int64  // clock.Clock
	frame     uint64 // number of the frame it was sent in; 0 if unframed
	deadlines *deadlineList
	prev      *delivery // links in deadlines
	next      *delivery

	// The following fields are set when a delivery ends without an acknowledgement.
	outcome      protocol.Outcome
	errorText    string
	endedAt      int64 // Unix nanoseconds
	duration     int64 // nanoseconds; after a failover, measured from the worker's report
	retryAfterMs int64 // minimum retry delay that the worker requested

	span trace.Span // nil if the message is not traced
}

type deliveryStage uint8

const (
	stageRunning   deliveryStage = iota
	stageOverdue                 // timed out, but possibly still running; see overdueTracker
	stageDeciding                // ended; waiting for the retry service's decision
	stageRecording               // the decision is being committed
)

// entryState is the Slot value of an entry that is neither in flight nor simply ready.
type entryState uint8

const (
	stateLoading    entryState = iota + 1 // ready, but its body is being loaded
	stateRecovering                       // held back after a failover; see queue.recovering
	statePaused                           // in shard.paused until it is due
	stateSettled                          // its settlement is being committed
	stateUnreadable                       // its body is corrupt; it stays in the ledger
	stateOrphaned                         // in shard.orphans until it can be dead-lettered
)

// deadlineList links the deliveries that have the same timeout in start order, so only the first
// one needs to be checked for expiry.
type deadlineList struct {
	timeout     int64
	first, last *delivery
	size        int
}

// add appends d. Its timeout runs from d.started.
func (list *deadlineList) add(d *delivery) {
	d.deadlines, d.prev, d.next = list, list.last, nil
	if list.last != nil {
		list.last.next = d
	} else {
		list.first = d
	}
	list.last = d
	list.size++
}

// unlink removes d from its deadline list.
func (d *delivery) unlink() {
	list := d.deadlines
	if list == nil {
		return
	}
	if d.prev != nil {
		d.prev.next = d.next
	} else {
		list.first = d.next
	}
	if d.next != nil {
		d.next.prev = d.prev
	} else {
		list.last = d.prev
	}
	d.deadlines, d.prev, d.next = nil, nil, nil
	list.size--
}
