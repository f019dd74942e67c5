package admin

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
)

// slowReplyTimeout is how long to wait for the remaining instances after a reply. A router can be
// slow because it is querying an unresponsive broker.
const slowReplyTimeout = 6 * time.Second

// Brokers returns the brokers of the mesh sorted by name, with the builtin broker first. If count
// is true, it includes message counts summed over the shards of all routers. If a shard does not
// reply, no broker is reported as Counted.
func Brokers(ctx context.Context, nc *nats.Conn, count bool) ([]wire.BrokerInfo, error) {
	pages, missing, err := mesh.Gather(ctx, nc, wire.OpBrokers.Subject, wire.BrokersRequest{Count: count}, mesh.AllShards[wire.BrokersPage](routerService, slowReplyTimeout))
	if err != nil || len(pages) == 0 {
		return nil, cmp.Or(err, missing.Err())
	}
	all := []wire.BrokerInfo{}
	for _, page := range pages {
		for i := range page.Brokers {
			all = mergeBroker(all, &page.Brokers[i])
		}
	}
	if len(missing) > 0 {
		for i := range all {
			all[i].Counted = false
		}
	}
	slices.SortFunc(all, func(a, b wire.BrokerInfo) int {
		return cmp.Or(cmp.Compare(min(len(a.Address), 1), min(len(b.Address), 1)), cmp.Compare(a.Name, b.Name))
	})
	return all, nil
}

// mergeBroker adds one router's report of a broker to all.
func mergeBroker(all []wire.BrokerInfo, one *wire.BrokerInfo) []wire.BrokerInfo {
	i := slices.IndexFunc(all, func(b wire.BrokerInfo) bool { return b.ID == one.ID })
	if i < 0 {
		return append(all, *one)
	}
	sum := &all[i]
	if one.UnavailableReason != "" && (sum.UnavailableReason == "" || one.Since.Before(sum.Since)) {
		sum.UnavailableReason, sum.Since = one.UnavailableReason, one.Since
	}
	sum.Version = cmp.Or(sum.Version, one.Version)
	sum.Counted = sum.Counted && one.Counted
	sum.Queues += one.Queues
	sum.Ready += one.Ready
	sum.Delayed += one.Delayed
	sum.InFlight += one.InFlight
	sum.Dead += one.Dead
	sum.PendingOps += one.PendingOps
	sum.Missing += one.Missing
	sum.UnreconciledQueues += one.UnreconciledQueues
	sum.Warnings = slices.Concat(sum.Warnings, one.Warnings)
	slices.Sort(sum.Warnings)
	sum.Warnings = slices.Compact(sum.Warnings)
	return all
}

// BrokerStats sums the remote broker statistics of all routers, keyed by broker name.
func BrokerStats(all []wire.Stats) map[string]wire.BrokerStats {
	sums := map[string]wire.BrokerStats{}
	for _, s := range all {
		for name, b := range s.Brokers {
			if sum, is := sums[name]; is {
				b = sum.Add(b)
			}
			sums[name] = b
		}
	}
	return sums
}
