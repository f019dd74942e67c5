package router

import (
	"context"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/brokerpool"
)

// This file detects when a migration segment of a FIFO queue has drained, which requires querying
// the segment's broker.

const (
	drainCheckInterval = int64(200 * time.Millisecond)
	// deadConnectionTimeout is how long a broker may take to detect that the connections of the
	// shard's previous owner are dead and to requeue their unsettled deliveries.
	deadConnectionTimeout = int64(10 * time.Second)
	// segmentQuietPeriod is how long a broker must deliver nothing from the active segment, after
	// it has delivered from a later one, before the active segment counts as drained.
	segmentQuietPeriod = int64(time.Second)
)

// checkSegmentDrained starts a check of whether the queue's active segment has drained. A segment
// has drained when the shard holds none of its messages and its broker reports an empty queue while
// consumption is paused. If the queue has migrated back to that broker, the broker delivers the
// later segment only after the active one, so the check waits for a quiet period instead.
func (sh *shard) checkSegmentDrained(q *queue) {
	i := q.segments.activeIndex()
	seg, sources := q.segments[i], sh.remotesByID(q.segments[i].BrokerID)
	if len(sources) == 0 { // the broker is builtin, not connected yet, or detached
		sh.refreshSegments(q)
		return
	}
	later := sh.countLaterEntries(q, i, sources)
	if !sh.isLocallyDrained(q, seg, sources, later) {
		q.migration.edit().quietSince = 0
		return
	}
	sh.migrations.draining[q] = true
	if later > 0 {
		sh.queryBrokers(q, sources, brokerHasNoOtherDeliveries, func(ok bool) { sh.trackQuietPeriod(q, seg, ok) })
		return
	}
	sh.queryBrokers(q, sources, brokerIsEmpty, func(ok bool) {
		if ok && sh.isLocallyDrained(q, seg, sources, 0) {
			sh.checkWhilePaused(q, seg, sources)
			return
		}
		sh.scheduleDrainCheck(q)
	})
}

// remotesByID returns the shard's attachments to a broker. There are two while a reconfigured
// broker's old connection is being replaced.
func (sh *shard) remotesByID(id string) (all []*shardRemote) {
	for _, r := range sh.remotes {
		if r.ID == id {
			all = append(all, r)
		}
	}
	return all
}

// countLaterEntries returns the number of entries received from sources that belong to a segment
// after segment i.
func (sh *shard) countLaterEntries(q *queue, i int, sources []*shardRemote) (n int) {
	if !q.segments.brokerRecurs(i) {
		return 0
	}
	for _, r := range sources {
		for e := range r.store.Entries() {
			if e.Queue.Name == q.name && q.segmentOf(e) > i {
				n++
			}
		}
	}
	return n
}

// isLocallyDrained reports whether at most except messages of q are held by the shard or in transit
// on sources. Unless the counters show that seg has drained, it returns false for
// deadConnectionTimeout after a failover, because the broker may still requeue the previous owner's
// deliveries.
func (sh *shard) isLocallyDrained(q *queue, seg segment, sources []*shardRemote, except int) bool {
	if q.migration.get().stagedToPrevious > 0 || !sh.countersShowDrained(q, seg) && sh.now < sh.bindings.openedAt+deadConnectionTimeout {
		return false
	}
	n := -except
	for _, r := range sources {
		n += r.store.LiveCount(q.name) + r.store.InTransit(q.name)
	}
	return n <= 0
}

// countersShowDrained reports whether the counters show that all messages published up to the end
// of seg are settled. Later messages cannot be settled earlier, so a true result is reliable. A
// false result may be due to counts that a crashed owner did not commit.
func (sh *shard) countersShowDrained(q *queue, seg segment) bool {
	return seg.EndCount > 0 && ledger.TotalOut(sh.counters(q.name)) >= seg.EndCount
}

// checkWhilePaused pauses consumption from sources and checks their depth again.
func (sh *shard) checkWhilePaused(q *queue, seg segment, sources []*shardRemote) {
	remaining, quiet := len(sources), true
	for _, r := range sources {
		r.pausedQueues[q.name] = true
		r.store.Pause(q.name, func(noDeliveries bool) {
			quiet = quiet && noDeliveries
			remaining--
			switch {
			case remaining > 0:
				return
			case !quiet:
				sh.finishPausedCheck(q, seg, sources, false)
				return
			}
			sh.queryBrokers(q, sources, brokerIsDrained, func(ok bool) { sh.finishPausedCheck(q, seg, sources, ok && sh.isLocallyDrained(q, seg, sources, 0)) })
		})
	}
}

// finishPausedCheck resumes consumption from sources and applies the result of the check.
func (sh *shard) finishPausedCheck(q *queue, seg segment, sources []*shardRemote, empty bool) {
	for _, r := range sources {
		delete(r.pausedQueues, q.name)
	}
	sh.finishDrainCheck(q, seg, empty)
}

// trackQuietPeriod marks seg as drained once ok has been true for segmentQuietPeriod.
func (sh *shard) trackQuietPeriod(q *queue, seg segment, ok bool) {
	switch {
	case !ok:
		q.migration.edit().quietSince = 0
	case q.migration.get().quietSince == 0:
		q.migration.edit().quietSince = sh.now
	case sh.now >= q.migration.get().quietSince+segmentQuietPeriod:
		q.migration.edit().quietSince = 0
		sh.finishDrainCheck(q, seg, true)
		return
	}
	sh.scheduleDrainCheck(q)
}

// finishDrainCheck marks seg as drained if drained is true, and resumes delivery from the queue.
func (sh *shard) finishDrainCheck(q *queue, seg segment, drained bool) {
	sh.scheduleDrainCheck(q)
	if q.shard != sh { // the queue was deleted during the check
		return
	}
	i := q.segments.activeIndex()
	if drained && q.segments.hasPending() && q.segments[i].BrokerID == seg.BrokerID && q.segments[i].Since == seg.Since {
		sh.setSegments(q, q.segments.withDrained(i))
	}
	sh.refreshSegments(q)
	q.dropInheritedFIFO()
	q.updateDemand()
}

func (sh *shard) scheduleDrainCheck(q *queue) {
	if _, watched := sh.migrations.draining[q]; watched {
		sh.migrations.draining[q] = false
	}
}

// brokerIsEmpty reports whether the broker has no ready or delayed messages of the queue. It is a
// predicate for queryBrokers, as are brokerIsDrained, which also requires that no message is
// unacknowledged, and brokerHasNoOtherDeliveries, which requires that no message is delayed or held
// by another consumer.
func brokerIsEmpty(_ context.Context, _ *shardRemote, _ string, d driver.Depth) bool {
	return d.Ready+d.Delayed == 0
}

func brokerIsDrained(_ context.Context, _ *shardRemote, _ string, d driver.Depth) bool {
	return d.Ready+d.Delayed+d.Active == 0
}

func brokerHasNoOtherDeliveries(ctx context.Context, r *shardRemote, queue string, d driver.Depth) bool {
	if d.Delayed > 0 {
		return false
	}
	n, err := r.OtherConsumers(ctx, queue)
	return err == nil && n == 0
}

// queryBrokers queries the queue's depth on each of sources in the background. It calls done on the
// shard's goroutine with true if predicate holds for all of them.
func (sh *shard) queryBrokers(q *queue, sources []*shardRemote, predicate func(ctx context.Context, r *shardRemote, queue string, d driver.Depth) bool, done func(ok bool)) {
	delays := make([][]int64, len(sources))
	for i, r := range sources {
		delays[i] = r.delaysOf(q.name)
	}
	all := slices.Clone(sources)
	countersAgree := len(q.segments) == 0 || sh.countersShowDrained(q, q.segments[q.segments.activeIndex()])
	sh.env.shardTasks.Go(func() {
		// A message that the broker has not counted yet would be overtaken by the next segment.
		ok := countersAgree || !hasPendingShortfall(sh.handle, q.name)
		ctx, cancel := context.WithTimeout(context.Background(), brokerpool.QueryTimeout)
		defer cancel()
		for i, r := range all {
			depth, err := r.Depth(ctx, q.name, delays[i])
			ok = ok && err == nil && predicate(ctx, r, q.name, depth)
		}
		sh.Post(func() { done(ok) })
	})
}
