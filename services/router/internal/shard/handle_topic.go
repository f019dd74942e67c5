package shard

import (
	"cmp"
	"context"

	"github.com/waybill-mq/waybill/internal/wire"
)

// ExpireSubscriber ends the retention of a durable topic subscriber. It returns once that is committed.
func (o *Handle) ExpireSubscriber(ctx context.Context, r wire.ObserverExpireRequest) (wire.ObserverExpireReply, error) {
	return callShard(ctx, o, func(sh *shard, done func(wire.ObserverExpireReply, error)) {
		reply, err := sh.bindings.Expire(r.Queue)
		sh.bindings.Waiters.AfterCommit(func(commitErr error) { done(reply, cmp.Or(err, commitErr)) })
	})
}
