package router

import (
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// durabilityLevels lists the receipt values from weakest to strongest.
var durabilityLevels = []string{
	protocol.DurabilityNone, protocol.DurabilityMemory, protocol.DurabilityInterval,
	protocol.DurabilityReplicated, protocol.DurabilityFsync,
}

// weaker returns the weaker of two durability levels, or b if a is empty.
func weaker(a, b string) string {
	if a == "" || a == b || slices.Index(durabilityLevels, b) < slices.Index(durabilityLevels, a) {
		return b
	}
	return a
}

// recordDurability accounts for the copies that p.currentStore has just confirmed. The receipt
// reports the weakest copy.
func (p *publication) recordDurability(sh *shard) {
	r := sh.remoteForStore(p.currentStore)
	switch {
	case p.currentStore == broker.Store(sh.store):
		p.durability = weaker(p.durability, sh.env.builtin.Durability(""))
	case r == nil: // the broker was detached meanwhile, so nothing can be promised
		p.durability = protocol.DurabilityNone
	case p.Route.Topic == "":
		p.durability = r.Durability(p.Route.Queue)
	default:
		for _, q := range p.targets {
			p.durability = weaker(p.durability, r.Durability(q.name))
		}
	}
}
