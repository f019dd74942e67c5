package dlq

import (
	"context"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

var locateRPC = rpc[locateRequest, locateReply]{Verb: "locate", Handle: handleLocate}

// locateRequest finds the dead letters of a message.
type locateRequest struct {
	ID protocol.MessageID `json:"id"`
}

// locateReply lists the requested dead letters that a shard holds.
type locateReply struct {
	Found []location `json:"found,omitempty"`
}

// location identifies a dead letter.
type location struct {
	ID    protocol.MessageID `json:"id"`
	Queue string             `json:"queue"`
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

// find returns the dead letter of a message in a queue, or nil.
func (d *dlqShard) find(at location) *deadLetter {
	l := d.byID[at.ID]
	for l != nil && l.entry.Queue.Name != at.Queue {
		l = l.next
	}
	return l
}

func handleLocate(ctx context.Context, shard *shardhost.Shard[*dlqShard], q locateRequest) (locateReply, error) {
	return shardhost.Await(ctx, shard, func(d *dlqShard, respond func(locateReply)) {
		d.writes.whenIdle(func() {
			var reply locateReply
			for l := d.byID[q.ID]; l != nil; l = l.next {
				reply.Found = append(reply.Found, location{q.ID, l.entry.Queue.Name})
			}
			respond(reply)
		})
	})
}

// storedMessage is a dead letter as a ledger stores it.
type storedMessage struct {
	*message.Message
	meta message.Meta
}

// foldHistory moves the events of meta to m, as a handover does. A redrive replaces a dead letter's Meta.
func foldHistory(m *message.Message, meta *message.Meta) {
	m.History, meta.History = message.JoinHistories(m.History, meta.History), nil
}

// locate returns the dead letters of a message in all DLQ shards, each with the name of its shard.
func (s *Service) locate(ctx context.Context, id protocol.MessageID) (map[location]string, error) {
	replies, err := shardhost.Broadcast(ctx, s.host, locateRPC, locateRequest{ID: id})
	found := map[location]string{}
	for i, reply := range replies {
		for _, at := range reply.Found {
			found[at] = s.host.Name(i)
		}
	}
	return found, err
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
