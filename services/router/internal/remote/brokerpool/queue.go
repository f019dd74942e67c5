package brokerpool

import (
	"context"
	"sync"

	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
)

// Queue is a snapshot of a shard's queue on one remote broker.
type Queue struct {
	*Broker
	QueueName string
	Delays    []int64
	Live      int64 // received by the shard and not settled
	InTransit int64 // delayed messages that the broker may be moving back into the queue
	// FIFO is nil unless the queue is known to be FIFO.
	FIFO *triage.FIFOQueue
	// SkippingRun is the start time of the queue's execution if that has skipped items of the queue, and otherwise 0.
	SkippingRun int64
}

// AdjustedDepth returns the queue's depth. It counts messages in transit between the broker's
// internal queues as delayed, because the broker omits them.
func (rq *Queue) AdjustedDepth(ctx context.Context) (driver.Depth, error) {
	d, err := rq.Depth(ctx, rq.QueueName, rq.Delays)
	d.Delayed = max(d.Delayed, rq.InTransit-d.Ready)
	return d, err
}

// Visit passes the dead letters of the queue to v.Decide and applies its actions.
func (rq *Queue) Visit(ctx context.Context, v driver.Visit) (driver.VisitResult, error) {
	return rq.VisitDeadLetters(ctx, rq.QueueName, v)
}

// DepthWithTimeout calls AdjustedDepth with a timeout of shardenv.QueryTimeout.
func (rq *Queue) DepthWithTimeout(ctx context.Context) (driver.Depth, error) {
	ctx, cancel := context.WithTimeout(ctx, shardenv.QueryTimeout)
	defer cancel()
	return rq.AdjustedDepth(ctx)
}

// QueryDepths calls DepthWithTimeout for all queues concurrently, and passes one result at a time to add. It
// returns the first error that add returns.
func QueryDepths(ctx context.Context, queues []Queue, add func(rq *Queue, d driver.Depth, err error) error) error {
	var mu sync.Mutex
	return shardenv.QueryEach(queues, func(rq Queue) error {
		d, err := rq.DepthWithTimeout(ctx)
		mu.Lock()
		defer mu.Unlock()
		return add(&rq, d, err)
	})
}

// StoresNoMessages reports whether rq is on a pub/sub broker.
func StoresNoMessages(rq Queue) bool { return rq.Capabilities().TopicsOnly }
