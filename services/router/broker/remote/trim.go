package remote

import (
	"cmp"
	"context"
	"time"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
)

// trimming is the part of a queue that Trim has deleted, or is deleting.
type trimming uint8

const (
	notTrimmed trimming = iota
	trimmedToDeadLetters
	trimmedEntirely
)

// Trim implements broker.RemoteStore. It does not repeat a failed deletion, because the queue may be in use by then.
func (s *topology) Trim(queue string, keepsDeadLetters bool, failed func()) {
	p := s.queues[queue]
	if p == nil {
		return
	}
	wanted, remove := trimmedEntirely, p.handle.Remove
	if keepsDeadLetters {
		trimmer, canTrim := p.handle.(driver.Trimmer)
		if !canTrim {
			return
		}
		wanted, remove = trimmedToDeadLetters, trimmer.Trim
	}
	if p.trimmed >= wanted {
		return
	}
	if p.declaring {
		failed()
		return
	}
	consumer, delays := p.consumer, p.delays()
	p.stopConsumer()
	p.prefetch.Reset()
	p.consumer, p.demand = nil, broker.Demand{FIFO: p.demand.FIFO, MaxPriority: p.demand.MaxPriority}
	p.trimmed, p.declared, p.followsRemoval = wanted, false, true
	p.isDoubtful = true // after a redrive, the next consumer may still be creating the queue when it is deleted
	s.setup.Do(queue, func(ctx context.Context) {
		if consumer != nil {
			consumer.Wait()
		}
		clear(p.declaredAt)
		if err := remove(ctx, delays); err != nil {
			s.post(func() {
				s.log.Warn("failed to delete an empty queue from broker; retrying", "queue", queue, "error", err)
				p.trimmed, p.trimFailedAt = notTrimmed, time.Now()
				failed()
			})
		}
	})
}

// Declare implements broker.RemoteStore.
func (s *topology) Declare(queue string, done func(err error)) {
	p := s.queues[queue]
	if p == nil {
		done(nil)
		return
	}
	s.ensureReady(p, func(err error) {
		done(cmp.Or(err, p.checkTrimEnded()))
	})
}

// checkTrimEnded returns UNAVAILABLE for sweepDelay after a Trim has failed. The broker may still execute that deletion, which
// would lose a message that the mesh does not keep.
func (p *queueState) checkTrimEnded() error {
	if time.Since(p.trimFailedAt) < sweepDelay {
		return protocol.Errorf(protocol.CodeUnavailable, "the broker has not confirmed a deletion of the empty queue %s: try again in %v", p.queue, sweepDelay)
	}
	return nil
}

// Trim does nothing: the broker has no queues.
func (*pubSubStore) Trim(string, bool, func()) {}

// Declare calls done: the broker has no queues.
func (*pubSubStore) Declare(_ string, done func(err error)) { done(nil) }
