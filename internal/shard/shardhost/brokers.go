package shardhost

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// BrokerRequestTimeout frees the handler of a request whose reply was lost. It is long because one request can read
// a whole queue.
const BrokerRequestTimeout = time.Hour

// ErrShardMoving is the error of a router shard that is closing. Requesters recognize it by its message.
var ErrShardMoving = protocol.Errorf(protocol.CodeUnavailable, "the queue's shard is moving to another router: publish again")

// readVerbs lists the verbs of router shards that change nothing.
var readVerbs = []string{VerbDLQSearch, VerbDLQCauses, VerbDLQFIFOQueues, VerbPausedList, wire.VerbDelayedCount, wire.VerbBrokerHistory}

// requestRouterShard sends a request to the owner of a router shard. It repeats a read while that owner is closing the
// shard, and abandons it if the owner hangs. Any other request may have been applied in part, so its requester must decide.
func requestRouterShard[R any](ctx context.Context, conn *nats.Conn, shard, verb string, q any) (R, error) {
	send := func(ctx context.Context) (R, error) {
		return mesh.Request[R](ctx, conn, wire.OwnerSubject(shard, verb), q)
	}
	if !slices.Contains(readVerbs, verb) {
		return send(ctx)
	}
	isRetryable := func(err error) bool { return protocol.AsError(err).Message == ErrShardMoving.Message }
	var last error // AwaitOwner replaces the error of a shard without an owner, which callers must recognize
	reply, _ := mesh.AwaitOwner(ctx, shard, isRetryable, func() (reply R, _ error) {
		reply, last = mesh.WhileOwned(ctx, conn, shard, send)
		return reply, last
	})
	return reply, last
}

// QueryRouterShards sends a request to the router shard of queue, or to all router shards if queue is "". It does not
// wait for a shard without an owner, so that the other services stay usable. Such a shard has a zero reply, and is
// reported as missing.
func QueryRouterShards[R any](ctx context.Context, conn *nats.Conn, in *RouterShards, queue, verb string, q any) (replies []R, missing mesh.Missing, err error) {
	ctx, cancel := context.WithTimeout(ctx, BrokerRequestTimeout)
	defer cancel()
	var unowned atomic.Bool
	replies, err = mesh.FanOut(in.Select(queue, "", ""), func(shard string) (R, error) {
		reply, err := requestRouterShard[R](ctx, conn, shard, verb, q)
		if mesh.IsUndelivered(err) {
			unowned.Store(true)
			return reply, nil
		}
		return reply, err
	})
	if unowned.Load() {
		missing = append(BrokersWithoutRouter(ctx, conn), "some router shards have no owner, so their messages and those on remote brokers cannot be reached")
	}
	return replies, missing, err
}

// BrokersWithoutRouter explains, for each remote broker, that it cannot be queried without a router. The result only adds
// detail to an error, so it is empty if the configuration cannot be read.
func BrokersWithoutRouter(ctx context.Context, conn *nats.Conn) []string {
	ctx, cancel := context.WithTimeout(ctx, BrokerRequestTimeout)
	defer cancel()
	brokers, _ := placedBrokers(ctx, conn)
	return unownedReasons(brokers)
}

// BrokersUnavailableError returns an UNAVAILABLE error that joins the given reasons, or nil if
// there are none.
func BrokersUnavailableError(unavailable []string) error {
	if len(unavailable) == 0 {
		return nil
	}
	slices.Sort(unavailable)
	return protocol.Errorf(protocol.CodeUnavailable, "some brokers are unavailable: %s", strings.Join(slices.Compact(unavailable), "; "))
}
