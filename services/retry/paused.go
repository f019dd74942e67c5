package retry

import (
	"cmp"
	"context"
	"time"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
)

// routerTimeout limits a request for paused messages, in case a router hangs. A paused message is a
// delayed message that a router shard holds itself instead of the retry service, such as a failed
// FIFO message during its backoff.
const routerTimeout = 20 * time.Second

// listPaused returns one page of paused messages from each router shard.
func (s *Service) listPaused(ctx context.Context, q listRequest) ([]listReply, mesh.Missing, error) {
	ctx, stop := context.WithTimeout(ctx, routerTimeout)
	defer stop()
	pages, missing, err := shardhost.QueryRouterShards[shardhost.PausedPage](ctx, s.host.Conn, &s.host.Routers, q.Queue, shardhost.VerbPausedList, shardhost.PausedListRequest{
		Queue: q.Queue, Topic: q.Topic, Execution: q.Execution, Function: q.Function, AfterDue: q.After.Due, AfterID: q.After.ID, Limit: q.Limit,
	})
	rows := make([]listReply, len(pages))
	for i, page := range pages {
		rows[i] = listReply{Total: page.Total, More: page.More}
		for _, m := range page.Messages {
			id, err := uuid.Parse(m.MessageID)
			if err != nil {
				return nil, nil, err
			}
			rows[i].Messages = append(rows[i].Messages, listItem{cursor{m.Due.UnixNano(), id}, m})
		}
	}
	return rows, missing, err
}

// applyToPaused releases or cancels the delayed messages that router shards hold.
func (s *Service) applyToPaused(ctx context.Context, step shardhost.AdminBatch) ([]shardhost.AdminBatchResult, error) {
	ctx, stop := context.WithTimeout(ctx, routerTimeout)
	defer stop()
	replies, missing, err := shardhost.QueryRouterShards[shardhost.AdminBatchResult](ctx, s.host.Conn, &s.host.Routers, step.Queue, shardhost.VerbPausedOp, step)
	return replies, cmp.Or(err, missing.Err())
}

func totalOf(results []shardhost.AdminBatchResult) (n int64) {
	for _, r := range results {
		n += r.Count
	}
	return n
}
