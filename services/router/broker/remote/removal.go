package remote

import (
	"context"
	"time"

	"github.com/cenkalti/backoff/v5"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// removal is a deleted queue that the broker has not yet removed.
type removal struct {
	*queueState
	delays []int64
	retry  backoff.BackOff
}

// Backoff limits for a failed removal.
const (
	minRemoveBackoff = time.Second
	maxRemoveBackoff = time.Minute
)

// DeleteQueue deletes a queue and all its messages.
func (s *topology) DeleteQueue(queue string) {
	p := s.queues[queue]
	if p == nil {
		return
	}
	p.deleted = true
	p.prefetch.Reset()
	s.owner.inTransit.deleteQueue(queue)
	p.isDoubtful = p.isDoubtful || p.live > 0 // their copies may be on the way
	p.stopConsumer()
	s.saveQueueRecord(p, queueRecord{Holding: p.delays(), Removed: true}) // lets the next shard owner finish the removal
	s.remove(p)
}

// stopConsumer stops the queue's consumer, if it has one. One that is not receiving may be creating the queue.
func (p *queueState) stopConsumer() {
	if p.consumer != nil {
		p.isDoubtful = p.isDoubtful || p.arrivals == 0 || p.consumer.Err() != nil
		p.consumer.Stop()
	}
}

// remove deletes a queue from the broker, retrying until it succeeds or the queue is used again.
func (s *topology) remove(p *queueState) {
	delete(s.queues, p.queue)
	r := &removal{queueState: p, delays: p.delays(), retry: driverutil.NewBackoff(minRemoveBackoff, maxRemoveBackoff)}
	s.removals[p.queue] = r
	s.tryRemoval(r)
}

func (s *topology) tryRemoval(r *removal) {
	if s.removals[r.queue] != r {
		return // the queue is in use again
	}
	s.setup.Do(r.queue, func(ctx context.Context) {
		err := r.do(ctx)
		s.post(func() { s.onRemoveResult(r, err) })
	})
}

// do deletes the queue from the broker. It first waits for the consumer to stop, because a running
// consumer would return messages to the queue or declare it again.
func (r *removal) do(ctx context.Context) error {
	if r.consumer != nil {
		r.consumer.Wait()
	}
	return r.handle.Remove(ctx, r.delays)
}

func (s *topology) onRemoveResult(r *removal, err error) {
	if err != nil {
		r.isDoubtful = true
		s.log.Warn("failed to delete queue from broker; retrying", "queue", r.queue, "error", err)
		s.after(r.retry.NextBackOff(), func() { s.tryRemoval(r) })
		return
	}
	if s.removals[r.queue] != r {
		return
	}
	if !s.retryStates.deleteStatesOf(r.queue) {
		s.post(func() { s.onRemoveResult(r, nil) })
		return
	}
	delete(s.removals, r.queue)
	if r.inExecution {
		s.sweeper.add(r.queueState)
	} else {
		s.deleteQueueRecord(r.queue)
	}
}

func (s *shardEnv) deleteQueueRecord(queue string) {
	if err := s.ledger.PutMetadata(s.queueKey(queue), nil, nil); err != nil {
		s.log.Error("failed to delete queue metadata", "queue", queue, "code", protocol.CodeOf(err), "error", err)
	}
}
