package retry

import (
	"context"
	"slices"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
)

// The delayed messages of a queue on a remote broker, such as RabbitMQ, stay on that broker. The
// router shard that owns the queue reads and modifies them, so requests go to the router shards as
// well as to the retry shards.

// listRemote returns the matching delayed messages on the remote brokers of each router shard, and adds those that it
// cannot read to page.Unlisted and page.UnavailableBrokers. A broker is always read from its first message, so the pages
// cover at most maxLimit messages per shard.
func (s *Service) listRemote(ctx context.Context, q listRequest, page *wire.DelayedPage) ([]listReply, error) {
	request := wire.DelayedListRequest{Queue: q.Queue, Topic: q.Topic, Execution: q.Execution, Limit: maxLimit}
	isFirstPage := q.After == cursor{}
	if isFirstPage && q.Function == "" {
		request.Limit = min(q.Limit+1, maxLimit) // the extra message makes merge return a cursor
	}
	replies, missing, err := shardhost.QueryRouterShards[wire.BrokerDelayedPage](ctx, s.host.Conn, &s.host.Routers, q.Queue, wire.VerbDelayedList, request)
	if err != nil {
		return nil, err
	}
	rows := make([]listReply, len(replies))
	for i, reply := range replies {
		rows[i].Total, missing = reply.Total, append(missing, reply.UnavailableBrokers...)
		page.Unlisted += max(reply.Total-int64(len(reply.Messages)), 0)
		for _, m := range reply.Messages {
			id, err := uuid.Parse(m.MessageID)
			if err != nil {
				return nil, err
			}
			at := cursor{max(m.Position(), 1), id}
			if at.compare(q.After) > 0 && (q.Function == "" || q.Function == m.Function) {
				rows[i].Messages = append(rows[i].Messages, listItem{at, m.DelayedMessage})
			}
		}
	}
	page.UnavailableBrokers = slices.Compact(slices.Sorted(slices.Values(append(page.UnavailableBrokers, missing...))))
	return rows, nil
}

// applyRemote releases (makes due now) or cancels delayed messages on remote brokers and returns
// their number. It returns UNAVAILABLE if an unavailable broker may hold matching messages.
func (s *Service) applyRemote(ctx context.Context, op string, q wire.DelayedOpRequest) (sum int64, err error) {
	request := wire.BrokerDelayedOpRequest{Action: op, DelayedOpRequest: q}
	replies, unavailable, err := shardhost.QueryRouterShards[wire.DelayedOpReply](ctx, s.host.Conn, &s.host.Routers, q.Queue, wire.VerbDelayedOp, request)
	for _, a := range replies {
		sum, unavailable = sum+a.Count, append(unavailable, a.UnavailableBrokers...)
	}
	if err == nil && (q.MessageID == "" || sum == 0) {
		err = shardhost.BrokersUnavailableError(unavailable)
	}
	return sum, err
}
