package shard

import (
	"context"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/delivery/result"
)

// Finder returns the component that reports the status of the open shard's messages.
func (o *Handle) Finder() *result.Finder { return &o.shard.finder }

// Redriven deletes the results of dead letters that a remote broker has redriven. If isPartial is set, some may still be dead.
func (o *Handle) Redriven(queue string, generations map[protocol.MessageID]uint32, isPartial bool) {
	o.send(funcEvent(func(sh *shard) {
		for id, generation := range generations {
			sh.results.Resumed(queue, id, generation)
			if !isPartial { // otherwise its arrival resumes the item
				sh.items.Remote.Redriven(queue, id, generation)
			}
		}
		if isPartial {
			sh.results.MarkUncertain(queue)
		}
	}))
}

func (sh *shard) wireResults() {
	sh.results = result.Table{Clock: &sh.clock, Ledger: sh.ledger, Queues: &sh.queues, PerUser: sh.env.Limits.PerUser, Quota: sh.env, History: &sh.history}
	sh.finder = result.Finder{
		Table: &sh.results, Stores: &sh.stores, Ledger: sh.ledger, Reader: &sh.reader, Handle: sh.handle, Pressure: &sh.pressure,
	}
}

// FindElsewhere queries the shard's dlq shard or else its retry shard.
func (o *Handle) FindElsewhere(ctx context.Context, inDLQ bool, q shardhost.FindRequest) (protocol.MessageStatus, error) {
	target, dlq := o.env.HandoverTargets.Of(o.name)
	if inDLQ {
		target = dlq
	}
	if target == "" { // also just after the router has started
		return protocol.MessageStatus{}, protocol.Errorf(protocol.CodeUnavailable, "the router has not found the retry and dlq services yet: check them with `waybill mesh stats`")
	}
	return mesh.Query[protocol.MessageStatus](ctx, o.env.Conn, wire.OwnerSubject(target, shardhost.VerbFind), q)
}
