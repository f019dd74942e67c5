package shard

import (
	"encoding/json"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/internal/queue/routerate"
)

// wireRouteRates connects both sides of the shared rates to NATS. A message that cannot be sent counts as lost, and the
// requester repeats its demand.
func (sh *shard) wireRouteRates() {
	sh.issuer = routerate.Issuer{
		Clock: &sh.clock, Log: sh.env.Log, Ledger: sh.ledger, Lease: sh.handle,
		Send: func(replyTo string, g routerate.Grant) { _ = sh.env.PublishJSON(replyTo, "", g) },
	}
	request := sh.requester(replyKindPermits)
	sh.queues.Permits.Send = func(d routerate.Demand) {
		issuer := shardmap.Name(shardmap.ServiceOf(sh.handle.name), shardmap.Index(d.Key, sh.env.Leases.Total()))
		_ = request(wire.OwnerSubject(issuer, wire.VerbPermits), "0", d) // the reply subject identifies the requester
	}
}

// HandleDemand passes a request for the permits of a shared rate limit to the shard.
func (o *Handle) HandleDemand(m *nats.Msg) {
	var d routerate.Demand
	if err := json.Unmarshal(m.Data, &d); err != nil || !d.IsValid() {
		o.env.Log.Warn("ignored an invalid request for permits", "shard", o.name, "error", err)
		return
	}
	o.send(funcEvent(func(sh *shard) { sh.issuer.Handle(&d, m.Reply) }))
}

// handleGrant passes permits to the shard. It ignores "no responders", which means that the issuer has no owner.
func (o *Handle) handleGrant(m *nats.Msg) {
	var g routerate.Grant
	if json.Unmarshal(m.Data, &g) == nil {
		o.send(funcEvent(func(sh *shard) { sh.queues.Permits.Handle(&g) }))
	}
}
