package router

import (
	"context"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/publish"
)

// deleteQueueResult is the shard's result for a request to delete a queue.
type deleteQueueResult struct {
	reply protocol.DeleteQueueReply
	err   error
}

// DeleteQueue deletes an observer's queue at an operator's request. It replies once the
// deletion is committed.
func (o *shardHandle) DeleteQueue(ctx context.Context, r protocol.DeleteQueueRequest) (protocol.DeleteQueueReply, error) {
	ready, dead, err := o.remoteCounts(ctx, r.Queue)
	if err != nil {
		return protocol.DeleteQueueReply{}, err
	}
	results := make(chan deleteQueueResult, 1)
	sent := o.running.Send(funcEvent(func(sh *shard) {
		reply, err := sh.deleteObserverQueue(r.Queue)
		sh.bindings.afterCommit(func(commitErr error) {
			if err == nil {
				err = commitErr
			}
			results <- deleteQueueResult{reply, err}
		})
	}))
	if !sent {
		return protocol.DeleteQueueReply{}, publish.ErrShardMoving
	}
	select {
	case result := <-results:
		result.reply.Discarded += ready
		result.reply.DeadLetters = dead
		return result.reply, result.err
	case <-o.running.Done():
		return protocol.DeleteQueueReply{}, publish.ErrShardMoving
	case <-ctx.Done():
		return protocol.DeleteQueueReply{}, ctx.Err()
	}
}

// remoteCounts returns the numbers of ready messages and dead letters of a queue on remote brokers.
func (o *shardHandle) remoteCounts(ctx context.Context, queue string) (ready, dead int64, err error) {
	depths, err := o.stableDepths(ctx, func(name string) bool { return name == queue })
	for i := range depths {
		ready, dead = ready+depths[i].Ready, dead+depths[i].Dead
	}
	return ready, dead, err
}

// deleteObserverQueue unbinds an observer's queue from its topic and discards its messages.
func (sh *shard) deleteObserverQueue(name string) (protocol.DeleteQueueReply, error) {
	reply := protocol.DeleteQueueReply{}
	n, ok := scope.ParseSubscriber(name)
	if !ok || n.Kind == scope.KindListener {
		return reply, protocol.Errorf(protocol.CodeInvalidArgs, "%.300q is not an observer or consumer group queue", name)
	}
	if sh.queues[name] == nil && sh.ledger.Queue(name) == nil {
		return reply, nil
	}
	q := sh.getOrCreateQueue(name)
	if len(q.consumers) > 0 {
		return reply, protocol.Errorf(protocol.CodeConflict, "%s has active observers: stop them first", name)
	}
	reply.Known = q.binding != nil || q.ledger != nil && q.ledger.Live > 0
	q.deleted = true
	q.clearOptions()
	if q.binding != nil {
		sh.unbind(q)
	}
	for e := range sh.entriesOf(q) {
		if sh.discard(e) {
			reply.Discarded++
		}
	}
	sh.deleteRemoteQueue(q.name)
	if q.ledger != nil {
		reply.Remaining = q.ledger.Live
	}
	sh.scheduleQueueDelete(q)
	return reply, nil
}
