package main

import (
	"context"
	"errors"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/pkg/client"
)

const (
	busyWorkers = 12
	// busyExecutions gives each shard of a cluster the same number of queues.
	busyExecutions = 12
	// busyPeriodFactor multiplies settings.Publish, so that each worker runs several jobs.
	busyPeriodFactor = 4
	// jobLengths is the number of different job durations. They are the multiples of settings.ShortestJob.
	jobLengths = 20
	// handlerTime is the duration of a handler in the scenarios pipeline-busy and large-run.
	handlerTime = 10 * time.Millisecond
)

// busy measures the percentage of the time that workers spend in their handlers while jobs are queued.
func busy(ctx context.Context, m *measurement, mesh *meshBroker) ([]float64, error) {
	measuring, stop := context.WithCancel(ctx)
	defer stop()
	var clock busyClock
	filled := make(chan struct{})
	f := newFlow(workerPool{mesh}, busyExecutions, 128)
	err := f.work(ctx, nil, func(c call) outcome {
		clock.add(1)
		defer clock.add(-1)
		select {
		case <-filled:
			_ = sleep(measuring, jobLength(c.message, m.settings.ShortestJob))
		case <-measuring.Done(): // the rest of the backlog is only verified
		}
		return done
	})
	if err != nil {
		return nil, err
	}
	period, mean := busyPeriodFactor*m.settings.Publish, m.settings.ShortestJob*(jobLengths+1)/2
	if err := f.publishMany(ctx, 2*busyWorkers*int(1+(m.settings.Warmup+period)/mean)); err != nil {
		return nil, err
	}
	var share float64
	_, err = m.timed(ctx, func() (int, error) {
		close(filled)
		if share, err = clock.share(ctx, busyWorkers, m.settings.Warmup, period); err != nil {
			return 0, err
		}
		return int(f.handled.Load()), mesh.checkRouterLoad(ctx)
	})
	if err != nil {
		return nil, err
	}
	stop()
	return []float64{share}, f.finish(ctx, 1)
}

// busyPipeline measures the percentage of the time that the handlers of all stages of a pipeline are running.
func busyPipeline(ctx context.Context, m *measurement, mesh *meshBroker) ([]float64, error) {
	measuring, stop := context.WithCancel(ctx)
	defer stop()
	p := &pipelineBroker{broker: mesh, client: meshPipeline{mesh}, executions: 100, unfinished: make(chan struct{}, pipelineItems)}
	f := newFlow(p, 1, pipelinePayload)
	f.publishBlocking = p.publishBlocking
	var clock busyClock
	err := f.work(ctx, nil, func(call) outcome {
		clock.add(1)
		defer clock.add(-1)
		_ = sleep(measuring, handlerTime) // the rest of the backlog is only verified
		return done
	})
	if err != nil {
		return nil, err
	}
	var share float64
	_, err = m.timed(ctx, func() (int, error) {
		period := busyPeriodFactor * m.settings.Publish
		var producer errgroup.Group
		producer.Go(func() error { return f.publishFor(ctx, m.settings.Warmup+period) })
		share, err = clock.share(ctx, pipelineStages*pipelineHandlers, m.settings.Warmup, period)
		stop()
		if err := errors.Join(err, producer.Wait()); err != nil {
			return 0, err
		}
		return f.sent, f.finish(ctx, pipelineStages)
	})
	return []float64{share}, err
}

// jobLength returns the duration of a job. Every execution gets all lengths, in the same mixed order in every run.
func jobLength(message int, shortest time.Duration) time.Duration {
	return shortest * time.Duration(1+(7*(message/busyExecutions)+3*(message%busyExecutions))%jobLengths)
}

// workerPool is a mesh whose queues are one route of several executions. Each of busyWorkers clients handles one
// message of that route at a time.
type workerPool struct{ *meshBroker }

func (p workerPool) work(ctx context.Context, w work) error {
	for queue := 1; queue < w.queues; queue++ {
		p.destinations = append(p.destinations, client.Queue(executionOf(queue), route(0)))
	}
	for range busyWorkers {
		if err := p.workAll(ctx, route(0), 1, handler(w)); err != nil {
			return err
		}
	}
	return nil
}

// busyClock sums the running time of handlers, including those that have not returned. It is safe for concurrent use.
type busyClock struct {
	mu      sync.Mutex
	running int
	updated time.Time
	total   time.Duration
}

// add changes the number of running handlers and returns the total so far.
func (c *busyClock) add(handlers int) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	c.total += now.Sub(c.updated) * time.Duration(c.running)
	c.running, c.updated = c.running+handlers, now
	return c.total
}

// share waits for warmup, and returns the percentage of the following period in which the handlers are running.
func (c *busyClock) share(ctx context.Context, handlers int, warmup, period time.Duration) (float64, error) {
	if err := sleep(ctx, warmup); err != nil {
		return 0, err
	}
	began, before := time.Now(), c.add(0)
	err := sleep(ctx, period)
	return 100 * (c.add(0) - before).Seconds() / time.Since(began).Seconds() / float64(handlers), err
}
