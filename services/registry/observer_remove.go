package registry

import (
	"context"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/shardmap"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	removeTimeout     = 10 * time.Second
	maxRemoveAttempts = 40 // separated by broadcastRetryInterval
)

// removeObserver deletes the queue of an observer or group at an operator's request. It discards
// the queue's messages in all services and frees the observer id.
func (s *Service) removeObserver(ctx context.Context, q protocol.ObserverRemoveRequest) (protocol.ObserverRemoveReply, error) {
	removed := protocol.ObserverRemoveReply{Queue: q.Queue}
	if _, err := parseObserverQueue(q.Queue); err != nil {
		return removed, err
	}
	if members := s.cache.members(q.Queue); len(members) > 0 {
		return removed, protocol.Errorf(protocol.CodeConflict, "%s is observed by %s: stop that worker, or wait until it expires", q.Queue, members[0].WorkerName)
	}
	ctx, cancel := context.WithTimeout(ctx, removeTimeout)
	defer cancel()
	known := false
	for attempt := 0; ; attempt++ {
		left, err := s.purgeQueue(ctx, &q, &removed, &known)
		if err != nil {
			return removed, err
		}
		if left == 0 {
			break
		}
		if attempt == maxRemoveAttempts || !mesh.Sleep(ctx, broadcastRetryInterval) {
			return removed, protocol.Errorf(protocol.CodeConflict, "%s still has %d messages in handover: remove it again", q.Queue, left)
		}
	}
	reserved, err := s.store.dropObserver(ctx, q.Queue)
	if err == nil && !known && !reserved && removed.Discarded+removed.DeadLetters == 0 {
		err = protocol.Errorf(protocol.CodeNotFound, "no observer or group has the queue %s", q.Queue)
	}
	return removed, err
}

// purgeQueue discards a queue's delayed messages, then its ready messages, then its dead letters.
// It returns the number of messages that may remain.
func (s *Service) purgeQueue(ctx context.Context, q *protocol.ObserverRemoveRequest, removed *protocol.ObserverRemoveReply, known *bool) (left int64, err error) {
	cancelled, err := mesh.Request[protocol.DelayedOpReply](ctx, s.nc, protocol.SubjectDelayedCancel, protocol.DelayedOpRequest{Queue: q.Queue, Actor: q.Actor})
	if err != nil {
		return 0, err
	}
	removed.Discarded += cancelled.Count
	shard, err := s.shardOf(ctx, q.Queue)
	if err != nil {
		return 0, err
	}
	deleted, err := mesh.Request[protocol.DeleteQueueReply](ctx, s.nc, protocol.SubjectRouterShard+shard+"."+protocol.VerbDeleteQueue, protocol.DeleteQueueRequest{Queue: q.Queue})
	if err != nil {
		return 0, err
	}
	removed.Discarded += deleted.Discarded
	*known = *known || deleted.Known
	letters, err := mesh.Request[protocol.DLQOpReply](ctx, s.nc, protocol.SubjectDLQDiscard, protocol.DLQOpRequest{Queue: q.Queue, Actor: q.Actor})
	removed.DeadLetters += letters.Count + deleted.DeadLetters
	return deleted.Remaining + cancelled.Count, err
}

// shardOf returns the name of a queue's router shard. It returns UNAVAILABLE if no router has ever
// started.
func (s *Service) shardOf(ctx context.Context, queue string) (string, error) {
	total, err := s.shardCount(ctx, "router")
	if err != nil {
		return "", err
	}
	if total == 0 {
		return "", protocol.Errorf(protocol.CodeUnavailable, "no router has started yet: topics require a router")
	}
	return shardmap.Name("router", shardmap.Index(queue, total)), nil
}

// dropObserver deletes the id reservation and the policy of an observer or group, unless a worker
// has reserved the id again. It reports whether a reservation existed.
func (s *store) dropObserver(ctx context.Context, queue string) (reserved bool, err error) {
	doc, revision, err := s.reservation(ctx, queue)
	if err != nil {
		return false, err
	}
	if doc.Worker != "" {
		return true, nil
	}
	for _, key := range []string{reservationKey, topicPolicyKey} {
		purge := []jetstream.StreamPurgeOpt{jetstream.WithPurgeSubject("$KV." + Bucket + "." + key + encodeQueue(queue))}
		if key == reservationKey {
			purge = append(purge, jetstream.WithPurgeSequence(revision+1))
		}
		if err := s.stream.Purge(ctx, purge...); err != nil {
			return false, unavailable(err)
		}
	}
	return revision > 0, nil
}
