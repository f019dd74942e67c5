package admin

import (
	"context"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/remote/brokerpool"
)

// ListQueues returns a page of the queues in this router's shards, with their message counts. If a
// consumed queue appears empty, it queries again; see emptyQueueAttempts.
func (r *Reports) ListQueues(ctx context.Context, q wire.QueuesRequest) (wire.QueuesPage, error) {
	page, err := r.collectQueues(ctx, q)
	for attempts := 1; err == nil && attempts < emptyQueueAttempts && r.Pool.HasBrokers() && slices.ContainsFunc(page.Queues, appearsEmpty); attempts++ {
		if !mesh.Sleep(ctx, emptyQueueRetryDelay) {
			return page, ctx.Err()
		}
		page, err = r.collectQueues(ctx, q)
	}
	return page, err
}

// A message in transit between a broker and its shard is counted in neither, so a queue that
// appears empty is queried again.
const (
	emptyQueueAttempts   = 3
	emptyQueueRetryDelay = 20 * time.Millisecond
)

func appearsEmpty(q wire.QueueInfo) bool {
	return q.Consumers > 0 && q.Ready+q.InFlight+q.Delayed == 0 && q.PartialReason == ""
}

func (r *Reports) collectQueues(ctx context.Context, q wire.QueuesRequest) (wire.QueuesPage, error) {
	s := &survey{r.Host.HeldShards(ctx)}
	found, err := collect(s, func(shard ReportShard) ([]wire.QueueInfo, error) {
		return shard.ListQueues(ctx, shardhost.ShardRequest(q))
	})
	if err != nil {
		return wire.QueuesPage{}, err
	}
	page := shardhost.PageOfQueues(slices.Concat(found...), q.Limit)
	if err := r.addRemoteDepths(ctx, s, page.Queues); err != nil {
		return page, err
	}
	page.Instance, page.ShardCoverage = r.Instance, r.coverage(s)
	for i := range page.Queues {
		info := &page.Queues[i]
		if info.Ready == 0 && info.PartialReason == "" {
			info.OldestReadyMs = 0 // the estimate is from an earlier poll
		}
	}
	return page, nil
}

// addRemoteDepths adds the depths on remote brokers to queues. If a query fails, it records the
// error in that queue's info.
func (r *Reports) addRemoteDepths(ctx context.Context, s *survey, queues []wire.QueueInfo) error {
	if !r.Pool.HasBrokers() || len(queues) == 0 {
		return nil
	}
	at := make(map[string]*wire.QueueInfo, len(queues))
	for i := range queues {
		at[queues[i].Queue] = &queues[i]
	}
	found, err := collect(s, func(shard ReportShard) ([]brokerpool.Queue, error) {
		return shard.RemoteQueues(ctx, func(queue string) bool { return at[queue] != nil })
	})
	if err != nil {
		return err
	}
	storing := slices.DeleteFunc(slices.Concat(found...), brokerpool.StoresNoMessages)
	return brokerpool.QueryDepths(ctx, storing, func(rq *brokerpool.Queue, depth driver.Depth, err error) error {
		q := at[rq.QueueName]
		if err != nil {
			q.PartialReason = protocol.AsError(err).Message
			return nil
		}
		q.Ready += depth.Ready
		q.Delayed += depth.Delayed
		q.Dead += depth.Dead
		return nil
	})
}

func anyQueue(string) bool { return true }
