package router

import (
	"cmp"
	"context"
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// checkNames returns an error if p moves a subscriber's queue to a broker that cannot represent its
// name. Every publish to that queue's topic would then fail, for all subscribers.
func (s *Service) checkNames(ctx context.Context, p *placement) error {
	errs, err := queryAllShards(ctx, s, func(sh *shard) error { return sh.checkNames(p) })
	return cmp.Or(err, cmp.Or(errs...))
}

func (sh *shard) checkNames(p *placement) error {
	for name, q := range sh.queues {
		id := p.routing.BrokerForQueue(name)
		if q.binding == nil && len(q.consumers) == 0 || id == sh.placement.routing.BrokerForQueue(name) {
			continue
		}
		i := slices.IndexFunc(p.brokers, func(r *remoteBroker) bool { return r.id == id })
		if i < 0 {
			continue
		}
		if err := p.brokers[i].ValidateName(name); err != nil {
			e := protocol.AsError(err)
			return protocol.Errorf(e.Code, "cannot move %s to the broker of its route: %s: keep the queue on its current broker, or remove it first", name, e.Message)
		}
	}
	return nil
}
