package admin

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
)

// Stats returns the router's counters and gauges, summed over its open shards. It includes those whose
// leases have expired, so that monitoring continues during an outage.
func (r *Reports) Stats(ctx context.Context, _ protocol.Empty) (wire.Stats, error) {
	s, polled := &survey{r.Host.Shards()}, *cmp.Or(r.polled.Load(), new([]ReportShard))
	found, err := collect(s, func(shard ReportShard) (shardhost.Totals, error) { return shard.Totals(ctx) })
	if err != nil {
		return wire.Stats{}, err
	}
	sum := shardhost.Totals{
		StalledQueues: map[wire.StallCause]int64{}, Runs: wire.RunsByApplication{}, Remote: shardhost.RemoteTotals{Brokers: map[string]wire.BrokerStats{}},
	}
	for i := range found {
		sum.Merge(&found[i])
	}
	var pausedReady, incompatible int64
	for _, depth := range sum.Depths {
		pausedReady += depth.PausedReady
		incompatible += depth.Incompatible
	}
	process := r.Host.ProcessStats()
	sum.Counters.All[ledger.Superseded] += process.Superseded
	sum.Counters.All[ledger.Refused] += process.Refused
	stats := wire.Stats{
		ShardCoverage: r.coverage(s),
		Service:       process.Service, Instance: r.Instance, Version: r.Version,
		Counters: namedCounters(&sum.Counters), Routes: sum.Counters.ByRoute(),
		Depths: sum.Depths.ByRoute(sum.Counters.Owners), RouteOwners: sum.Counters.RouteOwners(), Runs: sum.Runs,
		Gauges: map[string]float64{
			"shards":                   float64(len(found)),
			"queues":                   float64(sum.Queues),
			"workers":                  float64(process.Workers),
			"messages_ready":           float64(process.Messages + sum.Remote.Live + sum.Remote.Ready - sum.InHandover - sum.InFlight - sum.Delayed),
			"messages_paused":          float64(pausedReady),
			"messages_incompatible":    float64(incompatible),
			"messages_in_flight":       float64(sum.InFlight),
			"messages_in_handover":     float64(sum.InHandover),
			"stored_bytes":             float64(process.Bytes),
			"queues_without_consumers": float64(sum.WithoutConsumers),
			"queues_paused":            float64(sum.Paused),
			"stalled_seconds":          sum.Stalled.Seconds(),
			"observer_offline_seconds": sum.Offline.Seconds(),
			"queue_messages_ratio":     sum.MessagesRatio,
			"queue_bytes_ratio":        sum.BytesRatio,
		},
	}
	stats.StalledQueues = make(map[wire.StallCause]int64)
	for _, cause := range wire.StallCauses() { // includes zeros, so that each series exists before its first stall
		stats.StalledQueues[cause] = sum.StalledQueues[cause]
	}
	addBrokerGauges(&stats, r.Pool.Current(), &sum.Remote)
	if sum.Delayed > 0 {
		stats.Gauges["messages_delayed"] += float64(sum.Delayed)
	}
	maps.Copy(stats.Gauges, r.Limits.Gauges(sum.Largest))
	for i, shard := range s.shards {
		if hasUnpolledQueues(&found[i].Remote) && !slices.Contains(polled, shard) {
			stats.Depths = nil // the backlog that the shard had under its previous owner is not counted yet
		}
	}
	return stats, nil
}

func hasUnpolledQueues(remote *shardhost.RemoteTotals) bool {
	for _, broker := range remote.Brokers {
		if broker.UnpolledQueues > 0 {
			return true
		}
	}
	return false
}

// namedCounters returns the router's counters by name. It includes zero counters, so that
// monitoring sees each series before its first increment.
func namedCounters(sum *shardhost.Counts) map[string]uint64 {
	all := make(map[string]uint64)
	for _, c := range []ledger.Counter{
		ledger.Published, ledger.Deduplicated, ledger.Refused, ledger.Delivered, ledger.Acknowledged, ledger.Filtered, ledger.Failed, ledger.Rejected,
		ledger.Incomplete, ledger.WorkerLost, ledger.Retried, ledger.DeadLettered, ledger.Superseded, ledger.Lost, ledger.Discarded, ledger.Requeued,
		ledger.Missed, ledger.Replaced, ledger.ExpiredUnstarted,
	} {
		all[c.String()] = 0
	}
	maps.Copy(all, sum.ByName())
	return all
}

// addBrokerGauges adds each broker's availability and cached depths to out.
func addBrokerGauges(out *wire.Stats, p *brokerpool.Placement, remote *shardhost.RemoteTotals) {
	if len(p.Brokers) == 0 {
		return
	}
	out.Gauges["messages_delayed"], out.Gauges["messages_dead"] = float64(remote.Delayed), float64(remote.Dead)
	out.Brokers = make(map[string]wire.BrokerStats, len(p.Brokers))
	for _, b := range p.Brokers {
		stats := remote.Brokers[b.ID]
		stats.Up = p.Describe(b).UnavailableReason == ""
		out.Brokers[b.Name] = stats
	}
}
