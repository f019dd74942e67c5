package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

const stallRow = "longest stall"

var nodeStopRows = []row{{stallRow, "s"}, {"time to stop", "s"}}

// nodeStop gracefully stops one node of a cluster that has a backlog on every shard. It measures the longest time
// from publish to handler on other queues of all shards, at latencyRate.
func nodeStop(ctx context.Context, m *measurement) (_ []float64, err error) {
	// This client counts the messages after the stop, so it uses only the nodes that remain.
	_, survivors, _ := strings.Cut(m.server.url, ",")
	stored := &meshBroker{url: survivors, routePrefix: "backlog-"}
	defer func() { err = errors.Join(err, stored.close(ctx)) }()
	if err := stored.start(ctx); err != nil {
		return nil, err
	}
	stored.setQueues(spreadExecutions)
	if err := newFlow(stored, spreadExecutions, 128).publishMany(ctx, m.settings.StopBacklog); err != nil {
		return nil, err
	}
	var times samples
	probes := newFlow(m.broker, spreadExecutions, 128)
	err = probes.work(ctx, nil, func(c call) outcome {
		if c.nth == 1 {
			times.add(c.age)
		}
		return done
	})
	if err != nil {
		return nil, err
	}
	if err := probes.publishMany(ctx, spreadExecutions); err != nil {
		return nil, err
	}
	if err := probes.awaitEach(ctx); err != nil {
		return nil, err
	}
	times.reset()
	var stopping time.Duration
	_, err = m.timed(ctx, func() (_ int, err error) {
		if stopping, err = stopUnderLoad(ctx, m, probes); err != nil {
			return 0, err
		}
		return probes.sent, awaitRemaining(ctx, stored, m.settings.StopBacklog, 0)
	})
	return []float64{times.at(1) / 1000, stopping.Seconds()}, err
}

// stopUnderLoad stops the first node and returns how long that took. It publishes before, during and after the stop,
// and waits until every message has been handled.
func stopUnderLoad(ctx context.Context, m *measurement, f *flow) (took time.Duration, err error) {
	var isOver atomic.Bool
	var stopping errgroup.Group
	stopping.Go(func() error {
		defer isOver.Store(true)
		if err := sleep(ctx, m.settings.Warmup); err != nil {
			return err
		}
		began := time.Now()
		if _, err := m.server.processes[0].command(commandStop); err != nil {
			return err
		}
		took = time.Since(began)
		return sleep(ctx, m.settings.Publish)
	})
	err = poll(ctx, time.Second/latencyRate, func() (bool, error) { return isOver.Load(), f.publish(ctx, f.sent%f.queues) })
	if err := errors.Join(err, stopping.Wait(), f.broker.flush(ctx)); err != nil {
		return 0, err
	}
	return took, f.awaitEach(ctx)
}

// awaitEach waits until every message has been handled at least once. It allows redeliveries, which a failover can cause.
func (f *flow) awaitEach(ctx context.Context) error {
	for message := range f.sent {
		if err := poll(ctx, pollInterval, func() (bool, error) { return f.calls[message].Load() > 0, nil }); err != nil {
			return fmt.Errorf("message %d of %d was not handled: %w", message, f.sent, err)
		}
	}
	return nil
}
