package retry

import (
	"cmp"
	"context"
	"slices"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
)

// The delayed messages of a queue on a remote broker, such as RabbitMQ, stay on that broker. The
// router shard that owns the queue reads and modifies them, so requests go to the router shards as
// well as to the retry shards.

// addRemote adds the delayed messages on remote brokers to the page's total. On the last page it
// also lists them, up to limit.
func (s *Service) addRemote(ctx context.Context, q wire.DelayedListRequest, page *wire.DelayedPage, limit int) error {
	q.Limit = 0
	if page.Next == "" {
		q.Limit = limit - len(page.Messages)
	}
	replies, missing, err := shardhost.QueryRouterShards[wire.DelayedPage](ctx, s.host.Conn, &s.host.Routers, q.Queue, wire.VerbDelayedList, q)
	if err != nil {
		return err
	}
	page.UnavailableBrokers = append(page.UnavailableBrokers, missing...)
	var remote []wire.DelayedMessage
	for _, a := range replies {
		page.Total, page.UnavailableBrokers = page.Total+a.Total, append(page.UnavailableBrokers, a.UnavailableBrokers...)
		remote = append(remote, a.Messages...)
	}
	slices.Sort(page.UnavailableBrokers)
	page.UnavailableBrokers = slices.Compact(page.UnavailableBrokers)
	slices.SortFunc(remote, compareDelayed)
	page.Messages = append(page.Messages, remote[:min(len(remote), q.Limit)]...)
	slices.SortStableFunc(page.Messages, compareDelayed)
	return nil
}

func compareDelayed(a, b wire.DelayedMessage) int {
	return cmp.Or(a.Due.Compare(b.Due), cmp.Compare(a.MessageID, b.MessageID))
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
