package workers

import (
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	removeTimeout       = 10 * time.Second
	maxRemoveAttempts   = 40
	removeRetryInterval = 50 * time.Millisecond
)

// RemoveObserver deletes the queue of an observer (a durable topic subscriber) or consumer group at
// an operator's request. It discards the queue's messages in all services and frees the observer
// id.
func (d *Directory) RemoveObserver(ctx context.Context, q wire.ObserverRemoveRequest) (wire.ObserverRemoveReply, error) {
	removed := wire.ObserverRemoveReply{Queue: q.Queue}
	if _, err := parseObserverQueue(q.Queue); err != nil {
		return removed, err
	}
	cache, err := d.synced(ctx)
	if err != nil {
		return removed, err
	}
	if members := cache.members(q.Queue); len(members) > 0 {
		return removed, protocol.Errorf(protocol.CodeConflict, "%s is observed by %s: stop that worker, or wait until it expires", q.Queue, members[0].WorkerName)
	}
	ctx, cancel := context.WithTimeout(ctx, removeTimeout)
	defer cancel()
	known := false
	for attempt := 0; ; attempt++ {
		left, err := d.purgeQueue(ctx, &q, &removed, &known)
		if err != nil {
			return removed, err
		}
		if left == 0 {
			break
		}
		if attempt == maxRemoveAttempts || !mesh.Sleep(ctx, removeRetryInterval) {
			return removed, protocol.Errorf(protocol.CodeConflict, "cannot remove %s yet: %d messages are still being transferred between services; repeat the removal", q.Queue, left)
		}
	}
	reserved, err := d.store.dropObserver(ctx, q.Queue)
	if err == nil && !known && !reserved && removed.Discarded+removed.DeadLetters == 0 {
		err = protocol.Errorf(protocol.CodeNotFound, "no observer or group has the queue %s", q.Queue)
	}
	return removed, err
}

// ExpireObserver ends the retention of an observer or consumer group at an operator's request.
func (d *Directory) ExpireObserver(ctx context.Context, q wire.ObserverExpireRequest) (wire.ObserverExpireReply, error) {
	if _, err := parseObserverQueue(q.Queue); err != nil {
		return wire.ObserverExpireReply{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, removeTimeout)
	defer cancel()
	return d.shards.Expire(ctx, q)
}

// purgeQueue discards a queue's delayed messages, then its ready messages, then its dead letters.
// It returns the number of messages that may remain.
func (d *Directory) purgeQueue(ctx context.Context, q *wire.ObserverRemoveRequest, removed *wire.ObserverRemoveReply, known *bool) (left int64, err error) {
	messages := admin.Selection{Sources: []admin.Source{{Queue: q.Queue}}, Actor: q.Actor}
	cancelled, err := admin.CancelDelayed(ctx, d.nc, messages)
	if err != nil {
		return 0, err
	}
	removed.Discarded += cancelled.Count
	deleted, err := d.shards.DeleteQueue(ctx, q.Queue)
	if err != nil {
		return 0, err
	}
	removed.Discarded += deleted.Discarded
	*known = *known || deleted.Known
	letters, err := admin.Discard(ctx, d.nc, messages)
	removed.DeadLetters += letters.Count + deleted.DeadLetters
	return deleted.Remaining + cancelled.Count, err
}
