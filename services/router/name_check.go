package router

import (
	"cmp"
	"context"
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// checkNames returns an error if p moves a subscriber's queue to a broker that cannot represent its
// name. Every publish to that queue's topic would then fail, for all subscribers.
func (s *Service) checkNames(ctx context.Context, p *Qbrokerpool_Placement) error {
	errs, err := queryAllShards(ctx, s, func(sh *shard) error { return sh.checkNames(p) })
	return cmp.Or(err, cmp.Or(errs...))
}

func (sh *shard) checkNames(p *Qbrokerpool_Placement) error {
	for name, q := range sh.queues {
		id := p.Routing.BrokerForQueue(name)
		if q.binding == nil && len(q.consumers) == 0 || id == sh.placement.Routing.BrokerForQueue(name) {
			continue
		}
		i := slices.IndexFunc(p.Connected, func(r *Qbrokerpool_Broker) bool { return r.ID == id })
		if i < 0 {
			continue
		}
		if err := p.Connected[i].ValidateName(name); err != nil {
			e := protocol.AsError(err)
			return protocol.Errorf(e.Code, "cannot move %s to the broker of its route: %s: keep the queue on its current broker, or remove it first", name, e.Message)
		}
	}
	return nil
}
