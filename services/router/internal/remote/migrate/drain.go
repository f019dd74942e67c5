package migrate

import (
	"context"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

const (
	drainCheckInterval = int64(200 * time.Millisecond)
	// segmentQuietPeriod applies when a queue has migrated back to a broker, which then holds two
	// of its segments. Once that broker has delivered from the later segment, it must deliver
	// nothing from the earlier one for this long before the earlier one counts as drained.
	segmentQuietPeriod = int64(time.Second)
)

// DrainChecker detects when a segment of a migrating FIFO queue has drained, which requires
// querying the segment's broker. A segment holds the messages published while the queue was on one
// broker. Only the oldest undrained segment is delivered, unless it is bypassed.
type DrainChecker struct {
	Clock *clock.Tick
	// OpenedAt is the time at which this owner opened the shard.
	OpenedAt int64
	Stores   *brokerpool.Stores
	Queues   *queue.Table
	Segments *Segments
	Demand   *Demand
	Accounts Accounts
}

// checkAll starts a check for each queue that waits for a segment to drain, unless one is
// running.
func (dc *DrainChecker) checkAll() {
	for q, checking := range dc.Segments.draining {
		switch {
		case checking:
		case dc.Segments.watchIfMigrating(q):
			dc.check(q)
		default:
			delete(dc.Segments.draining, q)
			delete(dc.Segments.quietSince, q)
		}
	}
}

// check starts a check of whether the queue's open segment has drained. A segment
// has drained when the shard holds none of its messages and its broker reports an empty queue while
// consumption is paused. If the queue has migrated back to that broker, the broker delivers the
// later segment only after the open one, so the check waits for a quiet period instead.
func (dc *DrainChecker) check(q *queue.Queue) {
	s := dc.Segments.of(q)
	i := s.openIndex()
	seg, sources := s[i], dc.Stores.RemotesByID(s[i].BrokerID)
	switch {
	case dc.Segments.isDrainedInLedger(q, s.activeIndex()):
		dc.finishCheck(q, seg, false) // Segments.Refresh marks it as drained
		return
	case !s.hasWaiting():
		return
	case seg.BrokerID == builtin.Name:
		if dc.Segments.bypassIfBlocked(q) {
			dc.finishCheck(q, seg, false)
		}
		return
	case len(sources) == 0: // the broker is detached or not connected yet
		dc.Segments.Refresh(q)
		return
	}
	later := dc.countLaterEntries(q, i, sources)
	if !dc.isLocallyDrained(q, seg, sources, later) {
		delete(dc.Segments.quietSince, q)
		return
	}
	dc.Segments.draining[q] = true
	if later > 0 {
		dc.queryBrokers(q, sources, brokerHasNoOtherDeliveries, func(ok bool) { dc.trackQuietPeriod(q, seg, ok) })
		return
	}
	dc.queryBrokers(q, sources, brokerIsEmpty, func(ok bool) {
		if ok && dc.isLocallyDrained(q, seg, sources, 0) {
			dc.checkWhilePaused(q, seg, sources)
			return
		}
		dc.scheduleCheck(q)
	})
}

// countLaterEntries returns the number of entries received from sources that belong to a segment
// after segment i.
func (dc *DrainChecker) countLaterEntries(q *queue.Queue, i int, sources []*stores.Remote) (n int) {
	if !dc.Segments.of(q).brokerRecurs(i) {
		return 0
	}
	for _, r := range sources {
		for e := range r.Store.Entries() {
			if e.Queue.Name == q.Name && dc.Segments.indexOf(q, e) > i {
				n++
			}
		}
	}
	return n
}

// isLocallyDrained reports whether at most except messages of q are held by the shard or in transit
// on sources. Unless the counters show that seg has drained, it returns false for
// driver.Info.RequeueTimeout after a failover, because the broker may still requeue the previous owner's
// deliveries.
func (dc *DrainChecker) isLocallyDrained(q *queue.Queue, seg segment, sources []*stores.Remote, except int) bool {
	if dc.Segments.hasStagedToPrevious(q) {
		return false
	}
	n := -except
	for _, r := range sources {
		if dc.Clock.Now < dc.OpenedAt+int64(r.Info().RequeueTimeout) && !dc.countersShowDrained(q, seg) {
			return false
		}
		n += r.Store.LiveCount(q.Name) + r.Store.InTransit(q.Name)
	}
	return n <= 0
}

// countersShowDrained reports whether the counters show that all messages published up to the end
// of seg are settled. Later messages cannot be settled earlier, so a true result is reliable. A
// false result may be due to counts that a crashed owner did not commit.
func (dc *DrainChecker) countersShowDrained(q *queue.Queue, seg segment) bool {
	return seg.EndCount > 0 && ledger.TotalOut(dc.Queues.Counters(q.Name)) >= seg.EndCount
}

// checkWhilePaused pauses consumption from sources and checks their depth again.
func (dc *DrainChecker) checkWhilePaused(q *queue.Queue, seg segment, sources []*stores.Remote) {
	remaining, quiet := len(sources), true
	for _, r := range sources {
		r.PausedQueues[q.Name] = true
		r.Store.Pause(q.Name, func(noDeliveries bool) {
			quiet = quiet && noDeliveries
			remaining--
			switch {
			case remaining > 0:
				return
			case !quiet:
				dc.finishPausedCheck(q, seg, sources, false)
				return
			}
			dc.queryBrokers(q, sources, brokerIsDrained, func(ok bool) { dc.finishPausedCheck(q, seg, sources, ok && dc.isLocallyDrained(q, seg, sources, 0)) })
		})
	}
}

// finishPausedCheck resumes consumption from sources and applies the result of the check.
func (dc *DrainChecker) finishPausedCheck(q *queue.Queue, seg segment, sources []*stores.Remote, empty bool) {
	for _, r := range sources {
		delete(r.PausedQueues, q.Name)
	}
	dc.finishCheck(q, seg, empty)
}

// trackQuietPeriod marks seg as drained once the broker checks have succeeded (ok is true) for
// segmentQuietPeriod without interruption.
func (dc *DrainChecker) trackQuietPeriod(q *queue.Queue, seg segment, ok bool) {
	switch {
	case !ok:
		delete(dc.Segments.quietSince, q)
	case dc.Segments.quietSince[q] == 0:
		dc.Segments.quietSince[q] = dc.Clock.Now
	case dc.Clock.Now >= dc.Segments.quietSince[q]+segmentQuietPeriod:
		delete(dc.Segments.quietSince, q)
		dc.finishCheck(q, seg, true)
		return
	}
	dc.scheduleCheck(q)
}

// finishCheck marks seg as drained if drained is true, and resumes delivery from the queue.
func (dc *DrainChecker) finishCheck(q *queue.Queue, seg segment, drained bool) {
	dc.scheduleCheck(q)
	if !dc.Queues.Owns(q) { // the queue was deleted during the check
		return
	}
	i := dc.Segments.of(q).openIndex()
	if drained && dc.Segments.of(q).hasWaiting() && dc.Segments.of(q)[i].BrokerID == seg.BrokerID && dc.Segments.of(q)[i].Since == seg.Since {
		dc.Segments.set(q, dc.Segments.of(q).withDrained(i))
	}
	dc.Segments.Refresh(q)
	q.DropInheritedFIFO()
	dc.Demand.Update(q)
}

func (dc *DrainChecker) scheduleCheck(q *queue.Queue) {
	if _, watched := dc.Segments.draining[q]; watched {
		dc.Segments.draining[q] = false
	}
}

// brokerIsEmpty reports whether the broker has no ready or delayed messages of the queue.
func brokerIsEmpty(_ context.Context, _ *stores.Remote, _ string, d driver.Depth) bool {
	return d.Ready+d.Delayed == 0
}

// brokerIsDrained is like brokerIsEmpty but also requires that no message is unacknowledged.
func brokerIsDrained(_ context.Context, _ *stores.Remote, _ string, d driver.Depth) bool {
	return d.Ready+d.Delayed+d.Active == 0
}

// brokerHasNoOtherDeliveries reports whether the queue has no delayed messages on the broker and
// no other consumer that could hold one of its messages.
func brokerHasNoOtherDeliveries(ctx context.Context, r *stores.Remote, queueName string, d driver.Depth) bool {
	if d.Delayed > 0 {
		return false
	}
	n, err := r.OtherConsumers(ctx, queueName)
	return err == nil && n == 0
}

// queryBrokers queries the queue's depth on each of sources in the background. It calls done on the
// shard's goroutine with true if predicate holds for all of them.
func (dc *DrainChecker) queryBrokers(q *queue.Queue, sources []*stores.Remote, predicate func(ctx context.Context, r *stores.Remote, queueName string, d driver.Depth) bool, done func(ok bool)) {
	delays := make([][]int64, len(sources))
	for i, r := range sources {
		delays[i] = r.Store.Delays(q.Name)
	}
	all := slices.Clone(sources)
	countersAgree := len(dc.Segments.of(q)) == 0 || dc.countersShowDrained(q, dc.Segments.of(q)[dc.Segments.of(q).openIndex()])
	dc.Stores.Spawn(func() {
		// A message that the broker has not counted yet would be overtaken by the next segment.
		ok := countersAgree || !dc.Accounts.HasPendingShortfall(q.Name)
		ctx, cancel := context.WithTimeout(context.Background(), shardenv.QueryTimeout)
		defer cancel()
		for i, r := range all {
			depth, err := r.Depth(ctx, q.Name, delays[i])
			ok = ok && err == nil && predicate(ctx, r, q.Name, depth)
		}
		dc.Stores.Post(func() { done(ok) })
	})
}

// Accounts compares the counters of the shard's queues with their remote brokers. *reconcile.Accounts implements it.
type Accounts interface {
	// BeginAdminOp suspends the checks of a queue until end is called. uncertain reports that the
	// broker may have removed messages that were never counted.
	BeginAdminOp(name string) (end func(uncertain bool))
	// ExpectedOnBrokers returns the number of messages that the counters place on remote brokers,
	// including those in flight.
	ExpectedOnBrokers(queueName string) int64
	// HasPendingShortfall reports whether the brokers report fewer messages of the queue than its
	// counters expect, and the difference may still turn up. It also returns true if the check fails.
	// It blocks, and must not be called on the shard's goroutine.
	HasPendingShortfall(queue string) bool
	// CheckShortfall is like HasPendingShortfall. isExact is false if the check could have missed a shortfall, because
	// messages moved, an admin operation ran or a broker did not reply.
	CheckShortfall(queue string) (isPending, isExact bool)
}
