package topic

import (
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// queueDeleteDelay exceeds the time for which the ledger batches counter updates.
const queueDeleteDelay = int64(5 * time.Second)

// IsDefunct reports whether q belongs to a departed listener or was deleted by an operator.
func (b *Bindings) IsDefunct(q *queue.Queue) bool {
	return q.Topic() != "" && (q.Kind() == scope.KindListener || b.deleted[q]) && b.byQueue[q] == nil
}

// DeleteObserverQueue unbinds an observer's queue from its topic and discards its messages.
func (b *Bindings) DeleteObserverQueue(name string) (wire.DeleteQueueReply, error) {
	reply := wire.DeleteQueueReply{}
	n, ok := scope.ParseSubscriber(name)
	if !ok || n.Kind == scope.KindListener {
		return reply, protocol.Errorf(protocol.CodeInvalidArgs, "%.300q is not an observer or consumer group queue", name)
	}
	if b.Queues.Lookup(name) == nil && b.Ledger.Queue(name) == nil {
		return reply, nil
	}
	q := b.Queues.GetOrCreate(name)
	if len(q.Consumers) > 0 {
		return reply, protocol.Errorf(protocol.CodeConflict, "%s has active observers (subscribed workers): stop them first", name)
	}
	reply.Known = b.byQueue[q] != nil || q.Stored != nil && q.Stored.Live > 0
	b.deleted[q] = true
	b.Queues.ClearOptions(q)
	if b.byQueue[q] != nil {
		b.unbind(q)
	}
	for e := range b.Stores.EntriesOf(q.Name) {
		if b.Tracker.Discard(e) {
			reply.Discarded++
		}
	}
	b.Queues.Remote.DeleteQueue(q.Name)
	if q.Stored != nil {
		reply.Remaining = q.Stored.Live
	}
	b.scheduleQueueDelete(q)
	return reply, nil
}

func (b *Bindings) scheduleQueueDelete(q *queue.Queue) {
	if _, scheduled := b.deleteScheduled[q]; !scheduled {
		b.deleteScheduled[q] = b.Clock.Now + queueDeleteDelay
	}
}

// tryDeleteQueue deletes a defunct queue if it is empty. The ledger adds the queue's counters to
// its aggregate counters. It reports whether q needs no further attempt.
func (b *Bindings) tryDeleteQueue(q *queue.Queue, notBefore int64) bool {
	if !b.IsDefunct(q) {
		return true // the queue has a subscriber again
	}
	if b.Clock.Now < notBefore || q.Stored != nil && q.Stored.Live > 0 || !b.Shard.DeleteQueue(q.Name) {
		return false
	}
	delete(b.deleted, q)
	b.Ledger.DeleteQueue(q.Name)
	return true
}
