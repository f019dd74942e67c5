package remote

import (
	"context"
	"errors"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// removal is a deleted queue that the broker has not yet removed.
type removal struct {
	*queueState
	delays []int64
	wait   time.Duration // delay before the next attempt
}

// Backoff limits for a failed removal.
const (
	minRemoveBackoff = time.Second
	maxRemoveBackoff = time.Minute
)

// DeleteQueue deletes a queue and all its messages.
func (s *Store) DeleteQueue(queue string) {
	p := s.queues[queue]
	if p == nil {
		return
	}
	s.host.InTransit.deleteQueue(queue)
	if p.consumer != nil {
		p.consumer.Stop()
	}
	s.saveQueueRecord(p, queueRecord{Holding: p.delays(), Removed: true}) // lets the next shard owner finish the removal
	s.remove(p)
}

// remove deletes a queue from the broker, retrying until it succeeds or the queue is used again.
func (s *Store) remove(p *queueState) {
	delete(s.queues, p.queue)
	r := &removal{queueState: p, delays: p.delays(), wait: minRemoveBackoff}
	s.removals[p.queue] = r
	s.tryRemoval(r)
}

func (s *Store) tryRemoval(r *removal) {
	if s.removals[r.queue] != r {
		return // the queue is in use again
	}
	s.setup.Do(r.queue, func(ctx context.Context) {
		err := r.do(ctx)
		s.post(func() { s.onRemoveResult(r, err) })
	})
}

// do stops the consumer and deletes the holding queues first, because both would return messages to
// the main queue.
func (r *removal) do(ctx context.Context) (err error) {
	if r.consumer != nil {
		r.consumer.Wait()
	}
	if h, ok := r.handle.(HoldingQueues); ok {
		err = h.DeleteHoldings(ctx, r.delays)
	}
	return errors.Join(err, r.handle.Remove(ctx))
}

func (s *Store) onRemoveResult(r *removal, err error) {
	if err != nil {
		s.host.Log.Warn("failed to delete queue from broker; retrying", "queue", r.queue, "error", err)
		s.after(r.wait, func() { s.tryRemoval(r) })
		r.wait = min(2*r.wait, maxRemoveBackoff)
		return
	}
	if s.removals[r.queue] != r {
		return
	}
	delete(s.removals, r.queue)
	if err := s.ledger.PutMetadata(s.queueKey(r.queue), nil, nil); err != nil {
		s.host.Log.Error("failed to delete queue metadata", "queue", r.queue, "code", protocol.CodeOf(err), "error", err)
	}
}
