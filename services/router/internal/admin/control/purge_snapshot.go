package control

import (
	"context"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/shard/snapshot"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

func scopeOf(r *wire.QueuePurgeRequest) snapshot.Scope {
	return snapshot.Scope{Queue: r.Queue, Topic: r.Topic, Execution: r.Execution}
}

// cancelDelayed passes the part of r that concerns delayed messages to the retry service.
func (c *Coordinator) cancelDelayed(ctx context.Context, r *wire.QueuePurgeRequest) (wire.DelayedOpReply, error) {
	return mesh.Call(ctx, c.Conn, wire.OpDelayedCancel, wire.DelayedOpRequest{
		Queue: r.Queue, Topic: r.Topic, Execution: r.Execution, Actor: r.Actor, DryRun: r.DryRun, Snapshot: r.Snapshot,
	})
}

// dryRun counts the messages that r would delete on all shards, and returns their snapshot.
func (c *Coordinator) dryRun(ctx context.Context, selector wire.QueuesRequest, r *wire.QueuePurgeRequest) (sum wire.QueuePurgeReply, _ error) {
	replies, err := send[wire.QueuePurgeReply](ctx, c, selector, VerbPurge, r)
	if err != nil {
		return sum, err
	}
	parts := make([]string, 0, len(replies)+1)
	for _, reply := range replies {
		sum.Queues, sum.Ready, parts = sum.Queues+reply.Queues, sum.Ready+reply.Ready, append(parts, reply.Snapshot)
	}
	if sum.Queues == 0 {
		return sum, unknownQueues(selector)
	}
	if r.Delayed {
		delayed, err := c.cancelDelayed(ctx, r)
		if err != nil {
			return sum, err
		}
		sum.Delayed, parts = delayed.Count, append(parts, delayed.Snapshot)
	}
	sum.Snapshot, err = scopeOf(r).Merge(ctx, c.Conn, parts)
	return sum, err
}

// dryRun counts the ready messages of the shard's selected queues, and returns their snapshot. It returns UNSUPPORTED for a
// queue on a remote broker, whose messages cannot be identified without consuming them.
func (pg *Purger) dryRun(ctx context.Context, r *wire.QueuePurgeRequest) (reply wire.QueuePurgeReply, _ error) {
	ctx = context.WithoutCancel(ctx) // an abandoned Exec would race on the results; every step fails once the shard closes
	var selected []*queue.Queue
	var remote string
	err := pg.Exec(ctx, func() {
		selected = pg.selectQueues(wire.QueuesRequest{Queue: r.Queue, Topic: r.Topic, Execution: r.Execution})
		for _, q := range selected {
			if q.IsRemote() || pg.Stores.IsOnRemote(q.Name) {
				remote = q.Name
			}
		}
	})
	if err != nil {
		return reply, err
	}
	if remote != "" {
		return reply, protocol.Errorf(protocol.CodeUnsupported, "queue %s is on a remote broker, which cannot limit a purge to counted messages: stop its publishers before you purge it", remote)
	}
	counted := snapshot.Set{}
	for _, q := range selected {
		keys, n, err := pg.countReady(ctx, q)
		if err != nil {
			return reply, err
		}
		if n > 0 {
			counted[q.Name], reply.Ready = keys, reply.Ready+n
		}
	}
	reply.Queues = len(selected)
	reply.Snapshot, err = scopeOf(r).Encode(counted)
	return reply, err
}

// countReady returns the keys and the number of q's ready messages. The keys exclude each message that is running or
// delayed, because it can become ready before the purge.
func (pg *Purger) countReady(ctx context.Context, q *queue.Queue) (keys snapshot.Keys, n int64, err error) {
	followsReady := false
	err = shardhost.Scan(ctx, pg.Exec, pg.Stores.Ledger.EntriesOf(q.Name, 0), func(e *broker.Entry) bool {
		isReady := pg.isReady(e)
		if isReady {
			keys.Add(e.Key, followsReady)
			n++
		}
		followsReady = isReady
		return true
	})
	return keys, n, err
}

// discardCounted discards the messages of the snapshot that are ready.
func (p *purge) discardCounted(ctx context.Context, q *queue.Queue) error {
	keys, err := p.ledgerKeys(ctx, q, func(e *broker.Entry) bool { return p.counted.Allows(q.Name, e.Key) })
	if err != nil {
		return err
	}
	return p.discardKeys(ctx, keys)
}
