package brokerpool

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
)

// DepthCache holds the last polled depths of this router's remote queues. Gauges are computed from
// it, so a stats request never waits for a broker.
type DepthCache struct {
	samples atomic.Pointer[map[queueKey]DepthSample] // replaced, never modified
}

// queueKey identifies a queue on a broker.
type queueKey struct{ broker, queue string }

// DepthSample is the last polled state of a remote queue.
type DepthSample struct {
	driver.Depth

	// Fresh reports whether the latest poll succeeded.
	Fresh bool
	// PolledAt is the time (clock.Clock) at which the broker was last queried for this queue, and Err is
	// the error of that query. After an error, the counts are those of the last successful poll.
	PolledAt int64
	Err      error
	// OtherConsumers is the result of driver.Admin.OtherConsumers, if DepthTarget.CountConsumers was set.
	OtherConsumers int64
	// settled is the number of the queue's messages that were delivered, filtered or discarded.
	// StalledSince is the time (clock.Clock) since which that number has not changed although
	// messages were ready. It is 0 if none were ready.
	settled      uint64
	StalledSince int64
	// BacklogSince is the time (clock.Clock) since which every poll has found ready messages, or 0.
	BacklogSince int64
}

// Get returns the sample of a queue on a broker, or the zero value if there is none yet.
func (c *DepthCache) Get(brokerID, queue string) DepthSample {
	return c.all()[queueKey{brokerID, queue}]
}

func (c *DepthCache) all() map[queueKey]DepthSample {
	if sample := c.samples.Load(); sample != nil {
		return *sample
	}
	return nil
}

// DepthTarget is a remote queue to poll, with the number of its messages that were delivered,
// filtered or discarded.
type DepthTarget struct {
	Queue

	Settled uint64
	Paused  bool // a paused queue is not stalled
	// CountConsumers requests DepthSample.OtherConsumers, which can cost another query.
	CountConsumers bool
}

// Refresh polls the targets and replaces all samples. The queues whose previous poll failed come last and share one
// shardenv.QueryTimeout, so that they cannot delay the others for longer. The least recently polled one is first.
func (c *DepthCache) Refresh(ctx context.Context, now clock.Clock, targets []DepthTarget) {
	previous, samples := c.all(), make(map[queueKey]DepthSample, len(targets))
	var healthy, failed []DepthTarget
	for _, q := range targets {
		if samples[q.key()] = previous[q.key()]; previous[q.key()].Err == nil {
			healthy = append(healthy, q)
		} else {
			failed = append(failed, q)
		}
	}
	c.pollAll(ctx, now, samples, healthy, clock.Never)
	if len(failed) > 0 {
		slices.SortFunc(failed, func(a, b DepthTarget) int { return cmp.Compare(previous[a.key()].PolledAt, previous[b.key()].PolledAt) })
		c.pollAll(ctx, now, maps.Clone(samples), failed, now.Now()+int64(shardenv.QueryTimeout))
	}
}

func (q *DepthTarget) key() queueKey { return queueKey{q.ID, q.QueueName} }

// pollAll updates the samples of targets and then stores samples in the cache. It starts no query from deadline on.
func (c *DepthCache) pollAll(ctx context.Context, now clock.Clock, samples map[queueKey]DepthSample, targets []DepthTarget, deadline int64) {
	var mu sync.Mutex
	err := shardenv.QueryEach(targets, func(q DepthTarget) error {
		sample := c.Get(q.ID, q.QueueName)
		if now.Now() < deadline {
			sample = q.poll(ctx, now, sample)
		}
		if q.Paused {
			sample.StalledSince = 0
		}
		mu.Lock()
		defer mu.Unlock()
		samples[q.key()] = sample
		return ctx.Err()
	})
	if err == nil {
		c.samples.Store(&samples)
	}
}

// poll queries the broker and returns the sample that follows previous.
func (q *DepthTarget) poll(ctx context.Context, now clock.Clock, previous DepthSample) DepthSample {
	began := now.Now()
	depth, err := q.DepthWithTimeout(ctx)
	if err != nil {
		previous.Fresh, previous.PolledAt, previous.Err = false, began, err
		return previous
	}
	sample := previous.advance(depth, q.Settled, now.Now())
	sample.PolledAt = began
	if q.CountConsumers && depth.Ready > 0 {
		ctx, cancel := context.WithTimeout(ctx, shardenv.QueryTimeout)
		defer cancel()
		if n, err := q.OtherConsumers(ctx, q.QueueName); err == nil {
			sample.OtherConsumers = n
		}
	}
	return sample
}

// advance returns the sample that follows this one, given a newly polled depth.
func (sample DepthSample) advance(depth driver.Depth, settled uint64, now int64) DepthSample {
	next := DepthSample{Depth: depth, Fresh: true, settled: settled}
	if depth.Ready > 0 {
		next.StalledSince, next.BacklogSince = now, cmp.Or(sample.BacklogSince, now)
		if sample.settled == settled {
			next.StalledSince = cmp.Or(sample.StalledSince, now)
		}
	}
	return next
}
