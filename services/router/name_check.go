package router

import (
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/brokerpool"
)

func (sh *shard) checkNames(p *brokerpool.Placement) error {
	for name, q := range sh.queues {
		id := p.Routing.BrokerForQueue(name)
		if q.binding == nil && len(q.consumers) == 0 || id == sh.placement.Routing.BrokerForQueue(name) {
			continue
		}
		i := slices.IndexFunc(p.Connected, func(r *brokerpool.Broker) bool { return r.ID == id })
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
