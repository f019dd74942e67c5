package admin

import (
	"context"
	"slices"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/builtin"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
)

// ListBrokers returns the state of each broker and, if q.Count is set, its message counts. It
// covers only the shards whose leases this router holds.
func (r *Reports) ListBrokers(ctx context.Context, q wire.BrokersRequest) (wire.BrokersPage, error) {
	s := &survey{r.Host.HeldShards(ctx)}
	p := r.Pool.Current()
	page := wire.BrokersPage{Instance: r.Instance, Revision: p.Revision, Brokers: []wire.BrokerInfo{}}
	remote, err := collect(s, func(shard ReportShard) ([]brokerpool.Queue, error) { return shard.RemoteQueues(ctx, anyQueue) })
	if err != nil {
		return page, err
	}
	if q.ID == "" || q.ID == builtin.Name {
		page.Brokers = append(page.Brokers, builtinInfo(p))
	}
	for _, b := range p.Brokers {
		if q.ID != "" && q.ID != b.ID {
			continue
		}
		info := p.Describe(b)
		pending, err := collect(s, func(shard ReportShard) (int64, error) { return shard.PendingOps(ctx, b.ID) })
		if err != nil {
			return page, err
		}
		for _, n := range pending {
			info.PendingOps += n
		}
		if q.Count && (info.UnavailableReason == "" || p.IsReachable(b.ID)) {
			countBrokerMessages(ctx, &info, remote)
		}
		if info.Counted && b.State == wire.BrokerDraining && info.Stored() == 0 {
			s.checkDrained(ctx, &info)
		}
		page.Brokers = append(page.Brokers, info)
	}
	page.ShardCoverage = r.coverage(s)
	return page, nil
}

// builtinInfo describes the builtin broker. It has no message counts, because other services also
// store builtin messages.
func builtinInfo(p *brokerpool.Placement) wire.BrokerInfo {
	return wire.BrokerInfo{ID: builtin.Name, Name: builtin.Name, Kind: builtin.Name, State: wire.BrokerActive, Routes: p.RoutesTo(builtin.Name)}
}

// countBrokerMessages queries the depth of each queue on a broker and adds the results to info.
func countBrokerMessages(ctx context.Context, info *wire.BrokerInfo, shards [][]brokerpool.Queue) {
	queues := slices.DeleteFunc(slices.Concat(shards...), func(rq brokerpool.Queue) bool { return rq.ID != info.ID })
	err := brokerpool.QueryDepths(ctx, queues, func(rq *brokerpool.Queue, depth driver.Depth, err error) error {
		info.Queues++
		info.Ready += depth.Ready
		info.Delayed += depth.Delayed
		info.Dead += depth.Dead
		info.InFlight += rq.Live
		return err
	})
	info.Counted = err == nil
	if protocol.CodeOf(err) == protocol.CodeUnavailable {
		info.UnavailableReason = protocol.AsError(err).Message
	}
}

// checkDrained adds to info the queues whose message counters indicate that the broker still holds
// messages, although it reports none.
func (s *survey) checkDrained(ctx context.Context, info *wire.BrokerInfo) {
	for _, shard := range s.shards {
		if shard.CheckDrained(ctx, info) != nil {
			info.Counted = false
		}
	}
}
