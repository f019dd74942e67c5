package dlq

import (
	"context"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
)

// routerSources returns the router shards whose remote brokers may hold dead letters that match selector.
func (s *Service) routerSources(selector wire.DLQSelector) triage.Sources {
	sources := triage.Sources{}
	for _, name := range s.host.Routers.Select(selector.Queue, "", selector.Execution) {
		sources[name] = routerSource{s.host.Conn, name}
	}
	return sources
}

// routerSource implements triage.Source with requests to the owner of a router shard.
type routerSource struct {
	conn *nats.Conn
	name string
}

func (s routerSource) Search(ctx context.Context, q wire.DLQSearchRequest) (triage.Page, error) {
	page, unavailable, err := shardhost.ScanRouterShard[triage.Page](ctx, s.conn, s.name, shardhost.VerbDLQSearch, q.Direct, q)
	page.UnavailableBrokers = append(page.UnavailableBrokers, unavailable...)
	return page, err
}

func (s routerSource) Causes(ctx context.Context, q wire.DLQCausesRequest) (wire.DLQCausesReply, error) {
	reply, unavailable, err := shardhost.ScanRouterShard[wire.DLQCausesReply](ctx, s.conn, s.name, shardhost.VerbDLQCauses, false, q)
	reply.UnavailableBrokers = append(reply.UnavailableBrokers, unavailable...)
	return reply, err
}

func (s routerSource) Apply(ctx context.Context, q wire.DLQApplyRequest) (wire.DLQApplyReply, error) {
	reply, unavailable, err := shardhost.ScanRouterShard[wire.DLQApplyReply](ctx, s.conn, s.name, shardhost.VerbDLQApply, q.Direct, q)
	reply.UnavailableBrokers = append(reply.UnavailableBrokers, unavailable...)
	return reply, err
}
