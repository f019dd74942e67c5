package migrate

import (
	"slices"

	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Demand controls how many messages each remote broker sends to the shard.
type Demand struct {
	Stores   *stores.Set
	Segments *Segments
	Tracker  queue.Tracker
}

// Update sets the prefetch on each broker that has the queue, and returns prefetched messages that
// cannot be delivered to their brokers. For a migrating FIFO queue, it stops consuming from a
// broker whose messages must wait for those on an earlier one.
func (dm *Demand) Update(q *queue.Queue) {
	if len(dm.Stores.Remotes) == 0 || q.HasEnded() {
		return
	}
	d := q.Demand()
	dm.Segments.watchIfMigrating(q)
	for _, r := range dm.Stores.Remotes {
		switch {
		case !r.Store.HasQueue(q.Name) && q.IsCreatedByWrite():
		case r.Detaching, dm.Segments.holdsOnlyLaterSegments(q, r), r.PausedQueues[q.Name]:
			r.Store.Demand(q.Name, broker.Demand{FIFO: d.FIFO, MaxPriority: d.MaxPriority})
		case r.Store == q.Store() || r.Store.HasQueue(q.Name):
			r.Store.Demand(q.Name, d)
		}
	}
	// Requeue only after consumption has stopped, or the messages would be redelivered behind later
	// ones.
	dm.requeueToBrokers(q, func(r *stores.Remote) bool {
		return d.Window == 0 || r.Detaching || dm.Segments.holdsOnlyLaterSegments(q, r)
	})
}

// requeueToBrokers returns q's prefetched messages that are not in flight to the matching brokers.
func (dm *Demand) requeueToBrokers(q *queue.Queue, match func(r *stores.Remote) bool) {
	for _, r := range dm.Stores.Remotes {
		if !match(r) {
			continue
		}
		requeued := slices.DeleteFunc(r.Store.EntriesOf(q.Name), func(e *broker.Entry) bool { return queue.StateOf(e) != queue.StateReady })
		for _, e := range requeued {
			q.Remove(e)
			q.MarkFinished(e)
			if dm.Tracker.Requeues(e) > 0 {
				r.Store.MarkStarted(e)
			}
			dm.Tracker.ForgetKey(e)
			r.Store.Requeue(e)
		}
	}
}
