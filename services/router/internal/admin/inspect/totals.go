package inspect

import (
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/remote/reconcile"
	"github.com/waybill-mq/waybill/services/router/internal/staging/limits"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// Totals returns the sums over the shard's queues.
func (in *Inspector) Totals() shardhost.Totals {
	t := shardhost.Totals{InFlight: in.Tracker.InFlightCount(), Counters: in.LedgerCounts(), Remote: in.sumRemoteTotals()}
	t.Stalled, t.Depths, t.StalledQueues = t.Remote.Stalled, in.depths(), in.Stalls.Counts()
	for at := range in.Ledger.Queues() {
		if scope.IsDiagnostic(at.Name) {
			continue
		}
		delayed, delayedBytes := in.Queues.Delayed.Of(at.Name)
		t.MessagesRatio = max(t.MessagesRatio, limits.Ratio(at.Live+delayed, in.Limits.Limits.QueueMessages))
		t.BytesRatio = max(t.BytesRatio, limits.Ratio(at.Bytes+delayedBytes, in.Limits.Limits.QueueBytes))
		t.AddBacklog(at.Usage().Add(in.Limits.Tracker.Reported(at.Name)))
		in.addQueueTotals(&t, in.Queues.Lookup(at.Name), at.Live)
	}
	for topic := range in.Bindings.Topics() {
		var held wire.Usage
		for _, q := range topic.Queues {
			held = held.Add(q.StoredUsage()).Add(in.Limits.Tracker.Reported(q.Name))
			if q.IsAwaitingSubscriber() {
				t.Offline = max(t.Offline, time.Unix(0, in.Clock.Wall).Sub(q.Absence().Since))
			}
		}
		t.AddBacklog(held)
	}
	for name := range t.Remote.Backlog {
		if in.Ledger.Queue(name) == nil {
			in.addQueueTotals(&t, in.Queues.Lookup(name), 0)
		}
	}
	return t
}

// depths returns the state of the shard's queues by route.
func (in *Inspector) depths() shardhost.Depths {
	all := shardhost.Depths{}
	for name, q := range in.Queues.All() {
		if !q.IsInStore() && !in.isListed(q) {
			continue // an unused queue, such as the default job queue, must not take up a route label
		}
		d := wire.RouteDepth{Ready: q.ReadyCount(), InFlight: int64(q.InFlight()), Delayed: int64(q.Delayed), Consumers: int64(q.ConsumerCount())}
		d.Incompatible = int64(q.Refusals().Len())
		switch {
		case q.IsPaused():
			d.PausedQueues, d.PausedReady = 1, d.Ready
		case q.Gate().IsFlowControl():
			d.Backpressured = d.Ready
		default:
			d.OldestReadyMs = in.oldestReady(q).Milliseconds()
		}
		all.Add(name, d)
	}
	for _, r := range in.Stores.Remotes {
		if r.Detaching { // a broker's old connection is counted through its new one
			continue
		}
		for name := range r.Store.Queues() {
			sample := in.DepthCache.Get(r.ID, name)
			d := wire.RouteDepth{Ready: sample.Ready, Delayed: sample.Delayed, Dead: sample.Dead}
			if in.isPaused(name) {
				d.PausedReady = d.Ready
			}
			if sample.BacklogSince > 0 && in.Queues.Lookup(name) == nil {
				d.OldestReadyMs = time.Duration(in.Clock.Now - sample.BacklogSince).Milliseconds()
			}
			all.Add(name, d)
		}
	}
	return all
}

// addQueueTotals adds one queue to t. live is the number of its messages in the ledger. q is nil if
// the shard has no state for the queue yet.
func (in *Inspector) addQueueTotals(t *shardhost.Totals, q *queue.Queue, live int64) {
	t.Queues++
	if q == nil {
		return
	}
	t.InHandover += q.InHandover() + in.Queues.Remote.OutboxLen(q)
	t.Delayed += int64(q.Delayed)
	if q.ConsumerCount() == 0 && !q.IsPaused() && live+t.Remote.Backlog[q.Name] > q.InHandover()+int64(q.Delayed) {
		t.WithoutConsumers++
	}
	t.Stalled = max(t.Stalled, q.StalledFor(in.Clock.Now))
}

// sumRemoteTotals sums the cached depths of the shard's remote queues.
func (in *Inspector) sumRemoteTotals() shardhost.RemoteTotals {
	t := shardhost.RemoteTotals{Brokers: map[string]wire.BrokerStats{}, Backlog: map[string]int64{}}
	for _, r := range in.Stores.Remotes {
		for queueName := range r.Store.Queues() {
			if reconcile.CountsInStats(queueName) {
				live := int64(r.Store.LiveCount(queueName))
				t.Live += live
				t.Backlog[queueName] += live
				in.addCachedDepth(&t, r, queueName)
			}
		}
	}
	return t
}

// addCachedDepth adds the cached depth of one queue.
func (in *Inspector) addCachedDepth(t *shardhost.RemoteTotals, r *stores.Remote, queueName string) {
	if r.Detaching || r.Caps.TopicsOnly { // a broker's old connection is counted through its new one; a topics-only broker stores nothing
		return
	}
	sample, stats := in.DepthCache.Get(r.ID, queueName), t.Brokers[r.ID]
	if !sample.Fresh {
		stats.UnpolledQueues++
	}
	stats.Ready, stats.Delayed, stats.Dead = stats.Ready+sample.Ready, stats.Delayed+sample.Delayed, stats.Dead+sample.Dead
	t.Brokers[r.ID] = stats
	t.Ready, t.Delayed, t.Dead = t.Ready+sample.Ready, t.Delayed+sample.Delayed, t.Dead+sample.Dead
	t.Backlog[queueName] += sample.Ready
	if sample.StalledSince > 0 && !in.waitsByDesign(queueName) {
		t.Stalled = max(t.Stalled, time.Duration(in.Clock.Now-sample.StalledSince))
	}
}

// DepthTargets returns the shard's queues on remote brokers that store messages.
func (in *Inspector) DepthTargets() (all []brokerpool.DepthTarget) {
	for _, rq := range in.Stores.RemoteQueues(reconcile.CountsInStats) {
		if rq.Capabilities().TopicsOnly {
			continue
		}
		c := in.Queues.Counters(rq.QueueName)
		all = append(all, brokerpool.DepthTarget{
			Queue: rq, Paused: in.isPaused(rq.QueueName), Settled: c[ledger.Delivered] + c[ledger.Filtered] + c[ledger.Discarded],
			CountConsumers: in.Stalls.HasSymptoms(rq.QueueName),
		})
	}
	return all
}

func (in *Inspector) waitsByDesign(name string) bool {
	q := in.Queues.Lookup(name)
	return q != nil && (q.Gate().IsByDesign() || q.Limiter.HasThrottledMessages())
}

func (in *Inspector) isPaused(name string) bool {
	q := in.Queues.Lookup(name)
	return q != nil && q.IsPaused()
}
