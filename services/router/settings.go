package router

import (
	"context"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/publish"
)

// Configure applies settings and replies once the shard uses them and their placement.
func (o *shardHandle) Configure(ctx context.Context, settings protocol.Settings) (protocol.Empty, error) {
	o.env.settings.Apply(&settings)
	if err := o.env.brokers.Sync(ctx, settings.PlacementRevision); err != nil {
		return protocol.Empty{}, err
	}
	done := make(chan error, 1)
	_, err := queryShard(ctx, o, func(sh *shard) protocol.Empty {
		sh.applyPlacement(o.env.brokers.Current())
		sh.bindings.afterCommit(func(err error) { done <- err })
		return protocol.Empty{}
	})
	if err != nil {
		return protocol.Empty{}, err
	}
	select {
	case err = <-done:
	case <-o.running.Done():
		err = publish.ErrShardMoving
	case <-ctx.Done():
		err = ctx.Err()
	}
	return protocol.Empty{}, err
}

// applySettings applies the current settings and broker defaults to future deliveries.
func (sh *shard) applySettings() {
	for _, q := range sh.queues {
		if q.refreshDefaults() {
			q.updateDemand()
			sh.markDispatchable(q)
		}
	}
}

// refreshDefaults reapplies the current defaults to the queue and its consumers. It does nothing
// and returns false for a named queue or a queue without consumers.
func (q *queue) refreshDefaults() bool {
	if q.jobs != nil || len(q.consumers) == 0 {
		return false
	}
	for _, c := range q.consumers {
		c.applyDefaults()
	}
	q.applyOptions()
	return true
}
