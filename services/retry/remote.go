package retry

import (
	"cmp"
	"context"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// The retries of a queue on a remote broker, such as RabbitMQ, stay on that broker. The router shard that owns the
// queue can count them and purge all of them, but cannot reach a single one.

// queryRemote sends wire.VerbDelayedCount or wire.VerbDelayedPurge to the router shards, and adds up their replies.
func (s *Service) queryRemote(ctx context.Context, verb string, q wire.QueuesRequest) (sum wire.BrokerDelayedReply, err error) {
	replies, unavailable, err := shardhost.QueryRouterShards[wire.BrokerDelayedReply](ctx, s.host.Conn, &s.host.Routers, q.Queue, verb, q)
	for _, reply := range replies {
		sum.Count, sum.Unpurgeable = sum.Count+reply.Count, sum.Unpurgeable+reply.Unpurgeable
		unavailable = append(unavailable, reply.UnavailableBrokers...)
	}
	sum.UnavailableBrokers = unavailable
	return sum, err
}

// checkRemote returns UNSUPPORTED if q selects delayed messages inside remote brokers to which op cannot be applied.
// Otherwise it returns UNAVAILABLE if a broker that may hold such messages cannot be queried.
func (s *Service) checkRemote(ctx context.Context, op string, q wire.DelayedOpRequest) error {
	remote, err := s.queryRemote(ctx, wire.VerbDelayedCount, queuesOf(q))
	err = cmp.Or(err, shardhost.BrokersUnavailableError(remote.UnavailableBrokers))
	switch {
	case err != nil && q.MessageID != "": // the other brokers' counts are no evidence of where the message is
		return err
	case remote.Count > 0 && q.MessageID != "":
		remedy := "wait until it is due"
		if op == shardhost.OpCancel {
			remedy = "cancel it once it is running, purge its queue with --delayed"
		}
		return protocol.Errorf(protocol.CodeUnsupported, "cannot %s message %s, which is not delayed in the mesh and may be one of %d inside remote brokers: "+
			"%s, or set `delay: mesh` on the broker to store later retries in the mesh", op, q.MessageID, remote.Count, remedy)
	case remote.Count > 0 && op == shardhost.OpRelease:
		return protocol.Errorf(protocol.CodeUnsupported, "cannot release the %d delayed messages inside remote brokers, and nothing was released: "+
			"release the others by id, or set `delay: mesh` on the broker to store later retries in the mesh", remote.Count)
	case remote.Unpurgeable > 0:
		return protocol.Errorf(protocol.CodeUnsupported, "cannot cancel the %d delayed messages inside a broker that cannot remove them, and nothing was cancelled: "+
			"use `waybill queue purge --delayed`, or cancel the execution", remote.Unpurgeable)
	case remote.Count > 0 && q.DryRun:
		return protocol.Errorf(protocol.CodeUnsupported, "remote brokers hold %d of the delayed messages, and can only cancel all that they have: "+
			"set `delay: mesh` on the broker to store later retries in the mesh", remote.Count)
	}
	return err
}

func queuesOf(q wire.DelayedOpRequest) wire.QueuesRequest {
	return wire.QueuesRequest{Queue: q.Queue, Topic: q.Topic, Execution: q.Execution}
}
