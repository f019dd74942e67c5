package delivery

import (
	"slices"

	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/invariant"
)

// stageCounts counts deliveries by Stage.
type stageCounts [stageRecording + 1]int

// Check recomputes the counts of the tracker, the queues and the consumers from the deliveries. deciding lists those
// that await the retry service, because their entries may have left the stores; see Drop.
func (tr *Tracker) Check(r *invariant.Report, deciding []*Delivery) {
	var total stageCounts
	byQueue, running, rivals := make(map[*queue.Queue]stageCounts), make(map[*queue.Consumer]int), make(map[*queue.Queue]int)
	for d := range tr.checkEntries(r, slices.Concat(deciding, tr.overdue)) {
		if d.isRival {
			rivals[d.Queue]++
		}
		if d.isPlaceholder {
			continue
		}
		c := byQueue[d.Queue]
		total[d.stage]++
		c[d.stage]++
		byQueue[d.Queue] = c
		if d.stage == stageRunning {
			running[d.Consumer]++
			r.Forbid(d.Queue.Name, "a running delivery has no deadline", d.deadlines == nil)
		}
	}
	for name, q := range tr.Queues.All() {
		if q.Hold() == queue.HoldTransfer { // it postpones decisions, whose deliveries are then in no list
			return
		}
		c := byQueue[q]
		r.Equal(name, "InFlight", q.InFlight(), c[stageRunning]+c[stageOverdue]+rivals[q])
		r.Equal(name, "Deciding", q.Deciding(), c[stageDeciding])
		for _, consumer := range q.Consumers {
			r.Equal(name, "InFlight of a consumer", consumer.InFlight, running[consumer]+consumer.HeldSlots())
		}
	}
	r.Equal("tracker", "inFlight", int(tr.inFlight.Load()), total[stageRunning]+total[stageOverdue])
	r.Equal("tracker", "unrecorded", int(tr.unrecorded.Load()), total[stageDeciding]+total[stageRecording])
}

// checkEntries verifies the links between the stored entries and their deliveries, and returns the union of those
// deliveries and listed.
func (tr *Tracker) checkEntries(r *invariant.Report, listed []*Delivery) map[*Delivery]bool {
	all := make(map[*Delivery]bool)
	for _, d := range listed {
		all[d] = true
	}
	for e := range tr.Queues.Stores.Scan() {
		d, inFlight := DeliveryOf(e)
		r.Equal(e.Queue.Name, "whether an entry has a delivery", inFlight, queue.StateOf(e) == queue.StateInFlight)
		if inFlight {
			r.Forbid(e.Queue.Name, "an entry holds the delivery of another entry", d.Entry != e)
			r.Forbid(e.Queue.Name, "an overdue delivery is not polled", d.stage == stageOverdue && !all[d])
			all[d] = true
		}
	}
	return all
}
