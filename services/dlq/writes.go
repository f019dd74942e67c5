package dlq

import (
	"context"
	"slices"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

var locateRPC = rpc[locateRequest, locateReply]{Verb: "locate", Handle: handleLocate}

// locateRequest finds the dead letters of a message.
type locateRequest struct {
	ID protocol.MessageID `json:"id"`
}

// locateReply lists the queues in which a shard holds a dead letter of the message.
type locateReply struct {
	Queues []string `json:"queues,omitempty"`
}

// location identifies a dead letter.
type location struct {
	ID    protocol.MessageID
	Queue string
}

// writeQueue lets a shard stage one edit at a time. The indexes lack a dead letter while it is being
// written, so a concurrent edit could not find it.
type writeQueue struct {
	busy    bool
	waiting []func()
}

// onCommit is a record's tag that is called after the record's commit.
type onCommit func()

// whenIdle calls f as soon as no write is in progress.
func (w *writeQueue) whenIdle(f func()) {
	if w.busy {
		w.waiting = append(w.waiting, func() { w.whenIdle(f) })
		return
	}
	f()
}

// finish ends the write in progress and resumes the waiting calls in order.
func (w *writeQueue) finish() {
	waiting := w.waiting
	*w = writeQueue{}
	for _, f := range waiting {
		f()
	}
}

// find returns the newest dead letter of a message in a queue, or nil.
func (d *dlqShard) find(at location) *deadLetter {
	for _, e := range slices.Backward(d.byID.Find(at.Queue, at.ID)) {
		if l := letterOf(e); !l.isRemoved() {
			return l
		}
	}
	return nil
}

func handleLocate(ctx context.Context, shard *shardhost.Shard[*dlqShard], q locateRequest) (locateReply, error) {
	return shardhost.Await(ctx, shard, func(d *dlqShard, respond func(locateReply)) {
		d.writes.whenIdle(func() {
			var reply locateReply
			for l := range d.byID.all(q.ID) {
				if !l.isRemoved() {
					reply.Queues = append(reply.Queues, l.entry.Queue.Name)
				}
			}
			respond(reply)
		})
	})
}

// locate maps each queue in which a DLQ shard holds a dead letter of a message to the name of that shard.
func (s *Service) locate(ctx context.Context, id protocol.MessageID) (map[string]string, error) {
	replies, err := shardhost.Broadcast(ctx, s.host, locateRPC, locateRequest{ID: id})
	shards := map[string]string{}
	for i, reply := range replies {
		for _, queue := range reply.Queues {
			shards[queue] = s.host.Name(i)
		}
	}
	return shards, err
}

// admit sends q to the router shard of its queue. It returns the router's refusal, or UNAVAILABLE if
// that shard cannot be queried.
func (s *Service) admit(ctx context.Context, q shardhost.DLQAdmitRequest) (shardhost.DLQAdmitReply, error) {
	replies, missing, err := shardhost.QueryRouterShards[shardhost.DLQAdmitReply](ctx, s.host.Conn, &s.host.Routers, q.Queue, shardhost.VerbDLQAdmit, q)
	if err == nil && (len(replies) == 0 || len(missing) > 0) {
		err = protocol.Errorf(protocol.CodeUnavailable, "no router owns the shard of queue %s: start a router, or retry after the failover", q.Queue)
	}
	if err != nil {
		return shardhost.DLQAdmitReply{}, err
	}
	return replies[0], nil
}
