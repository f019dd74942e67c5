package dlq

import (
	"context"
	"maps"

	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// sources returns every store that may hold dead letters that match selector.
func (s *Service) sources(selector wire.DLQSelector) triage.Sources {
	sources := s.routerSources(selector)
	maps.Copy(sources, s.shardSources(selector))
	return sources
}

// shardSources returns the DLQ shards. Each selected application is a separate source, because it has its own index.
func (s *Service) shardSources(selector wire.DLQSelector) triage.Sources {
	sources := triage.Sources{}
	for _, name := range s.host.Names() {
		if len(selector.Applications) == 0 {
			sources[name] = shardSource{s.host, name, nil}
		}
		for _, application := range selector.Applications {
			sources[name+"/"+application] = shardSource{s.host, name, wire.Applications{application}}
		}
	}
	return sources
}

// checkOrder returns CONFLICT if applying action to the selected dead letters would reorder a FIFO group.
func (s *Service) checkOrder(ctx context.Context, action string, selector wire.DLQSelector) error {
	if action != triage.Redrive || len(selector.MessageIDs) == 1 {
		return nil
	}
	for name, router := range s.routerSources(selector) {
		for q, more := (wire.DLQSearchRequest{Selector: selector}), true; more; more = q.After != "" {
			page, _, err := shardhost.ScanRouterShard[triage.FIFOQueuePage](ctx, s.host.Conn, name, shardhost.VerbDLQFIFOQueues, false, q)
			if err != nil {
				return err
			}
			for _, queue := range page.Queues {
				if err := queue.CheckOrder(ctx, selector, s.shardSources(selector), triage.Sources{name: router}); err != nil {
					return err
				}
			}
			q.After = page.Next
		}
	}
	return nil
}

// searchDeadLetters returns one page of the dead letters that match a selector.
func (s *Service) searchDeadLetters(ctx context.Context, q wire.DLQSearchRequest) (wire.DLQSearchPage, error) {
	return s.sources(q.Selector).Search(ctx, q)
}

// causes groups the next dead letters that match a selector. Pass it to triage.CollectCauses to count
// all of them.
func (s *Service) causes(ctx context.Context, q wire.DLQCausesRequest) (wire.DLQCausesReply, error) {
	return s.sources(q.Selector).Causes(ctx, q)
}

// apply redrives or discards one batch of the dead letters that match a selector. The cursor excludes
// the dead letters that reach a DLQ shard later; see deadLetterTasks.firstCursor. On remote brokers,
// which have no order of arrival, apply excludes those that failed at or after q.FailedBefore.
func (s *Service) apply(ctx context.Context, q wire.DLQApplyRequest) (wire.DLQApplyReply, error) {
	if q.Action == triage.Redrive && !s.host.Routers.Known() {
		return wire.DLQApplyReply{}, errNoRouter
	}
	return s.sources(q.Selector).Apply(ctx, q)
}

var errNoRouter = protocol.Errorf(protocol.CodeUnavailable, "cannot redrive: no router has started yet")

// shardSource implements triage.Source with requests to the owner of a DLQ shard.
type shardSource struct {
	host         *shardhost.Host[*dlqShard]
	name         string
	applications wire.Applications // replace those of each selector
}

// bounds returns a cursor that covers only the dead letters that the shard holds now.
func (s shardSource) bounds(ctx context.Context, selector wire.DLQSelector) (string, error) {
	selector.Applications = s.applications
	return shardhost.SendRequest(ctx, s.host, s.name, boundsRPC, selector)
}

func (s shardSource) Search(ctx context.Context, q wire.DLQSearchRequest) (triage.Page, error) {
	q.Selector.Applications = s.applications
	return shardhost.SendRequest(ctx, s.host, s.name, searchRPC, q)
}

func (s shardSource) Causes(ctx context.Context, q wire.DLQCausesRequest) (wire.DLQCausesReply, error) {
	q.Selector.Applications = s.applications
	return shardhost.SendRequest(ctx, s.host, s.name, causesRPC, q)
}

func (s shardSource) Apply(ctx context.Context, q wire.DLQApplyRequest) (wire.DLQApplyReply, error) {
	q.Selector.Applications = s.applications
	return shardhost.SendRequest(ctx, s.host, s.name, applyRPC, q)
}
