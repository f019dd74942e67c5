package router

import (
	"cmp"
	"context"
	"slices"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/brokerpool"
	"github.com/waybill-mq/waybill/services/router/internal/publish"
	"github.com/waybill-mq/waybill/services/router/internal/report"
)

// RemoteQueues implements admin.MessageShard and admin.ReportShard.
func (o *shardHandle) RemoteQueues(ctx context.Context, match func(queue string) bool) ([]brokerpool.Queue, error) {
	return queryShard(ctx, o, func(sh *shard) []brokerpool.Queue { return sh.remoteQueues(match) })
}

// BrokerWithoutDLQ implements admin.MessageShard.
func (o *shardHandle) BrokerWithoutDLQ(ctx context.Context, queue, topic string) (*brokerpool.Broker, error) {
	return queryShard(ctx, o, func(sh *shard) *brokerpool.Broker {
		if r := sh.remoteWithoutDLQ(queue, topic); r != nil {
			return r.Broker
		}
		return nil
	})
}

// LiveHistories implements admin.MessageShard.
func (o *shardHandle) LiveHistories(ctx context.Context, id protocol.MessageID) ([]*ledger.EntryHistory, error) {
	return queryShard(ctx, o, func(sh *shard) []*ledger.EntryHistory { return sh.liveHistories(id) })
}

// MarkReleased implements admin.MessageShard.
func (o *shardHandle) MarkReleased(ctx context.Context, brokerID, actor string, all []driver.StoredMessage) error {
	done := make(chan error, 1)
	started, err := queryShard(ctx, o, func(sh *shard) bool {
		r := sh.activeRemote(brokerID)
		if r == nil {
			return false
		}
		r.store.MarkReleased(all, actor, func(err error) { done <- err })
		return true
	})
	switch {
	case err != nil:
		return err
	case !started:
		return publish.ErrShardMoving
	}
	select {
	case err := <-done:
		return err
	case <-o.running.Done():
		return publish.ErrShardMoving
	case <-ctx.Done():
		return ctx.Err()
	}
}

// BeginAdminOp implements admin.MessageShard.
func (o *shardHandle) BeginAdminOp(queue string) (end func(counter ledger.Counter, n int64, uncertain bool)) {
	var a *account
	o.send(funcEvent(func(sh *shard) {
		a = sh.accounts.accountFor(queue)
		a.adminOps++
	}))
	return func(counter ledger.Counter, n int64, uncertain bool) {
		o.send(funcEvent(func(sh *shard) {
			if n > 0 {
				sh.ledger.Count(queue, counter, uint64(n))
			}
			a.adminOps--
			a.version++
			if uncertain {
				a.MarkUncertain()
			}
		}))
	}
}

// ListQueues implements admin.ReportShard.
func (o *shardHandle) ListQueues(ctx context.Context, r protocol.QueuesRequest) ([]protocol.QueueInfo, error) {
	return queryShard(ctx, o, func(sh *shard) []protocol.QueueInfo { return sh.listQueues(r) })
}

// Totals implements admin.ReportShard.
func (o *shardHandle) Totals(ctx context.Context) (report.Totals, error) {
	return queryShard(ctx, o, (*shard).sumTotals)
}

// DepthTargets implements admin.ReportShard.
func (o *shardHandle) DepthTargets(ctx context.Context) ([]brokerpool.DepthTarget, error) {
	return queryShard(ctx, o, (*shard).depthTargets)
}

// PendingOps implements admin.ReportShard.
func (o *shardHandle) PendingOps(ctx context.Context, brokerID string) (int64, error) {
	return queryShard(ctx, o, func(sh *shard) int64 { return sh.pendingOps(brokerID) })
}

// CheckNames implements admin.ReportShard. Every publish to the topic of a subscriber's queue would
// fail, for all subscribers, if that queue could not be created.
func (o *shardHandle) CheckNames(ctx context.Context, p *brokerpool.Placement) error {
	invalid, err := queryShard(ctx, o, func(sh *shard) error { return sh.checkNames(p) })
	return cmp.Or(err, invalid)
}

// CheckDrained implements admin.ReportShard.
func (o *shardHandle) CheckDrained(ctx context.Context, info *protocol.BrokerInfo) error {
	checks, err := checkQueues(ctx, o, func(queue string) bool {
		return slices.ContainsFunc(o.shard.remotes, func(r *shardRemote) bool { return r.ID == info.ID && r.store.HasQueue(queue) })
	})
	for _, c := range checks {
		info.Missing += c.report.Missing
		if !c.isDrained(info.ID) {
			info.UnreconciledQueues++
		}
	}
	return err
}

// CheckUnresolved implements admin.ReportShard.
func (o *shardHandle) CheckUnresolved(ctx context.Context) error {
	_, err := checkQueues(ctx, o, o.shard.accounts.needsSample)
	return err
}
