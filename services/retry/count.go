package retry

import (
	"context"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
)

// countRPC reports the sizes of queues to the router shard that enforces their limits.
var countRPC = shardhost.Request[*delayQueue, wire.DelayedCountRequest, wire.DelayedCountReply]{
	Verb: wire.VerbCountDelayed,
	Handle: func(ctx context.Context, shard *shardhost.Shard[*delayQueue], q wire.DelayedCountRequest) (wire.DelayedCountReply, error) {
		return shardhost.Query(ctx, shard, func(s *delayQueue) wire.DelayedCountReply {
			counts := map[string]wire.DelayedCount{}
			for _, name := range q.Queues {
				if at := s.ledger.Queue(name); at != nil && at.Live > 0 {
					counts[name] = wire.DelayedCount{Messages: at.Live, Bytes: at.Bytes, Returning: s.InHandover(at)}
				}
			}
			return wire.DelayedCountReply{Queues: counts}
		})
	},
}
