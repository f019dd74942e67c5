package dlq

import (
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/shardhost"
	"github.com/waybill-mq/waybill/internal/triage"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/tracing"
)

// sources returns every store that may hold dead letters that match selector. It returns UNSUPPORTED
// while the mesh may have instances that cannot evaluate selectors.
func (s *Service) sources(selector protocol.DLQSelector) (triage.Sources, error) {
	sources := triage.Sources{}
	for i := range s.host.Total() {
		sources[s.host.Name(i)] = shardSource{s.host, s.host.Name(i)}
	}
	s.addRouterSources(sources, selector)
	return sources, nil
}

// searchDeadLetters returns one page of the dead letters that match a selector.
func (s *Service) searchDeadLetters(ctx context.Context, q protocol.DLQSearchRequest) (protocol.DLQSearchPage, error) {
	sources, err := s.sources(q.Selector)
	if err != nil {
		return protocol.DLQSearchPage{}, err
	}
	return sources.Search(ctx, q)
}

// causes groups the next dead letters that match a selector. Pass it to triage.CollectCauses to count
// all of them.
func (s *Service) causes(ctx context.Context, q protocol.DLQCausesRequest) (protocol.DLQCausesReply, error) {
	sources, err := s.sources(q.Selector)
	if err != nil {
		return protocol.DLQCausesReply{}, err
	}
	return sources.Causes(ctx, q)
}

// apply redrives or discards one batch of the dead letters that match a selector. The cursor excludes
// the dead letters that reach a DLQ shard later; see deadLetterTasks.firstCursor. On remote brokers,
// which have no order of arrival, apply excludes those that failed at or after began.
func (s *Service) apply(ctx context.Context, q protocol.DLQApplyRequest, began time.Time) (protocol.DLQApplyReply, error) {
	sources, err := s.sources(q.Selector)
	if err != nil {
		return protocol.DLQApplyReply{}, err
	}
	for name, source := range sources {
		if _, isShard := source.(shardSource); !isShard {
			sources[name] = failedBefore{source, began}
		}
	}
	if q.Action == redrive && !s.host.Routers.Known() {
		return protocol.DLQApplyReply{}, errNoRouter
	}
	ctx, span := s.tracer.StartAdmin(ctx, q.Action)
	reply, err := sources.Apply(ctx, q)
	tracing.EndAdmin(span, reply.Count, err)
	return reply, err
}

var errNoRouter = protocol.Errorf(protocol.CodeUnavailable, "cannot redrive: no router has started yet")

// shardSource implements triage.Source with requests to the owner of a DLQ shard.
type shardSource struct {
	host *shardhost.Host[*dlqShard]
	name string
}

func (s shardSource) Search(ctx context.Context, q protocol.DLQSearchRequest) (triage.Page, error) {
	return shardhost.SendRequest(ctx, s.host, s.name, searchRPC, q)
}

func (s shardSource) Causes(ctx context.Context, q protocol.DLQCausesRequest) (protocol.DLQCausesReply, error) {
	return shardhost.SendRequest(ctx, s.host, s.name, causesRPC, q)
}

func (s shardSource) Apply(ctx context.Context, q protocol.DLQApplyRequest) (protocol.DLQApplyReply, error) {
	return shardhost.SendRequest(ctx, s.host, s.name, applyRPC, q)
}
