package shard

import (
	"context"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/result"
)

// Finder returns the component that reports the status of the open shard's messages.
func (o *Handle) Finder() *result.Finder { return &o.shard.finder }

// Redriving reports that a dead letter on a remote broker is about to be redriven.
func (o *Handle) Redriving(queue string, id protocol.MessageID) {
	o.send(funcEvent(func(sh *shard) { sh.results.Resumed(queue, id) }))
}

func (sh *shard) wireResults() {
	sh.results = result.Table{Clock: &sh.clock, Ledger: sh.ledger, Queues: &sh.queues, Quota: func() wire.Usage {
		quota, shards := sh.env.Limits.Tracker.Quotas(), int64(sh.env.Leases.Total())
		return wire.Usage{Memory: quota.Memory / shards, Storage: quota.Storage / shards}
	}}
	sh.finder = result.Finder{
		Table: &sh.results, Stores: &sh.stores, Ledger: sh.ledger, Reader: &sh.reader,
		Call: executionShard{sh}.Call, Post: sh.Post, Closed: sh.handle.Done, FindElsewhere: sh.findElsewhere,
	}
}

// findElsewhere queries the shard's dlq shard or else its retry shard.
func (sh *shard) findElsewhere(ctx context.Context, inDLQ bool, q shardhost.FindRequest) (protocol.MessageStatus, error) {
	target, dlq := sh.env.HandoverTargets.Of(sh.handle.name)
	if inDLQ {
		target = dlq
	}
	if target == "" { // a service that has never started holds no message
		return protocol.MessageStatus{}, nil
	}
	return mesh.Query[protocol.MessageStatus](ctx, sh.env.Conn, wire.OwnerSubject(target, shardhost.VerbFind), q)
}
