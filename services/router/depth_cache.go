package router

import (
	"time"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/report"
)

// depthTargets returns the shard's queues on remote brokers that store messages.
func (sh *shard) depthTargets() (all []brokerpool.DepthTarget) {
	for _, rq := range sh.remoteQueues(countsInStats) {
		if rq.Capabilities().TopicsOnly {
			continue
		}
		c := sh.counters(rq.QueueName)
		all = append(all, brokerpool.DepthTarget{Queue: rq, Settled: c[ledger.Delivered] + c[ledger.Filtered] + c[ledger.Discarded]})
	}
	return all
}

// countsInStats reports whether a queue is included in statistics. Diagnostic queues are not.
func countsInStats(queue string) bool { return !scope.IsDiagnostic(queue) }

// sumRemoteTotals sums the cached depths of the shard's remote queues.
func (sh *shard) sumRemoteTotals() report.RemoteTotals {
	t := report.RemoteTotals{Brokers: map[string]protocol.BrokerStats{}, Backlog: map[string]int64{}}
	for _, r := range sh.remotes {
		for queue := range r.store.Queues() {
			if countsInStats(queue) {
				live := int64(r.store.LiveCount(queue))
				t.Live += live
				t.Backlog[queue] += live
				sh.addCachedDepth(&t, r, queue)
			}
		}
	}
	return t
}

// addCachedDepth adds the cached depth of one queue.
func (sh *shard) addCachedDepth(t *report.RemoteTotals, r *shardRemote, queue string) {
	if r.detaching || r.caps.TopicsOnly { // counted through the new connection, or stores no messages
		return
	}
	sample, stats := sh.env.depths.Get(r.ID, queue), t.Brokers[r.ID]
	if !sample.Fresh {
		stats.UnpolledQueues++
	}
	stats.Ready, stats.Delayed, stats.Dead = stats.Ready+sample.Ready, stats.Delayed+sample.Delayed, stats.Dead+sample.Dead
	t.Brokers[r.ID] = stats
	t.Ready, t.Delayed, t.Dead = t.Ready+sample.Ready, t.Delayed+sample.Delayed, t.Dead+sample.Dead
	t.Backlog[queue] += sample.Ready
	if sample.StalledSince > 0 {
		t.Stalled = max(t.Stalled, time.Duration(sh.now-sample.StalledSince))
	}
}
