package shard

import (
	"encoding/json"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/queue/concurrency"
)

// wireRouteConcurrency connects both sides of the shared concurrency limits to NATS. A message that cannot be sent counts
// as lost.
func (sh *shard) wireRouteConcurrency() {
	shards, epoch := sh.env.Leases.Total(), sh.ledger.WorkerEpoch()
	send := func(index int, verb string, body any) {
		_ = sh.env.PublishJSON(wire.OwnerSubject(shardmap.Name(shardmap.ServiceOf(sh.handle.name), index), verb), "", body)
	}
	sh.concurrency = concurrency.Issuer{
		Clock: &sh.clock, Lease: sh.handle, Epoch: epoch, Shards: shards,
		Send: func(index int, g concurrency.Grant) { send(index, wire.VerbConcurrencyGrant, g) },
	}
	sh.queues.Concurrency = concurrency.Holder{
		Clock: &sh.clock, Lease: sh.handle, Epoch: epoch, Shard: sh.handle.index,
		HasCounted: func(key string) bool {
			return sh.inventory.HasIdentified(scope.ApplicationOf(queue.RouteOfLimit(key)))
		},
		Send: func(r concurrency.Report) { send(shardmap.Index(r.Key, shards), wire.VerbConcurrencyReport, r) },
	}
}

// shareConcurrency changes the scope of the concurrency limits once the mesh's level allows it. Finalizing an upgrade
// sends no notification.
func (sh *shard) shareConcurrency() {
	if !sh.queues.SharesConcurrency() && sh.ledger.Allows(format.SharedConcurrency) {
		sh.queues.ShareConcurrency()
	}
}

// HandleConcurrencyReport passes another shard's use of a shared concurrency limit to the shard's issuer.
func (o *Handle) HandleConcurrencyReport(m *nats.Msg) {
	var r concurrency.Report
	if err := json.Unmarshal(m.Data, &r); err != nil {
		o.env.Log.Warn("ignored an invalid report for a concurrency limit", "shard", o.name, "error", err)
		return
	}
	o.send(funcEvent(func(sh *shard) { sh.concurrency.Handle(&r) }))
}

// HandleConcurrencyGrant passes the permits of a shared concurrency limit to the shard.
func (o *Handle) HandleConcurrencyGrant(m *nats.Msg) {
	var g concurrency.Grant
	if err := json.Unmarshal(m.Data, &g); err != nil {
		o.env.Log.Warn("ignored an invalid grant of a concurrency limit", "shard", o.name, "error", err)
		return
	}
	o.send(funcEvent(func(sh *shard) { sh.queues.Concurrency.Handle(&g) }))
}
