package main

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sync/errgroup"
)

// Rows of the flood scenario that its indicator compares.
const (
	sameShardRow  = "p50, same shard"
	otherShardRow = "p50, other shard"
)

// floodWindow is the number of unconfirmed publishes of 1 MiB. It stays just under the 64 MiB at which a
// shard refuses the flooding queue, so any refused publish fails the run.
const floodWindow = 60

var floodRows = []row{{sameShardRow, "ms"}, {otherShardRow, "ms"}, {"p99, same shard", "ms"}, {"p99, other shard", "ms"}, {"flood", "MiB/s"}}

// flood measures the latency of small messages on two queues while a third queue receives messages
// of 1 MiB as fast as possible. That queue shares its shard with the first queue. It has its own
// producer and worker, so small messages do not wait behind large ones in a client's connection.
func flood(ctx context.Context, m *measurement) (_ []float64, err error) {
	neighbor := &meshBroker{url: m.server.url, routePrefix: "flood-"}
	defer func() { err = errors.Join(err, neighbor.close(ctx)) }()
	if err := neighbor.start(ctx); err != nil {
		return nil, err
	}
	large, small := newFlow(neighbor, 1, mebibyte), newFlow(m.broker, 2, 128)
	var times [2]samples // by queue
	err = errors.Join(
		neighbor.setWindow(m.settings.FloodWindow),
		large.work(ctx, nil, func(call) outcome { return done }),
		small.work(ctx, nil, func(c call) outcome {
			times[c.message%2].add(c.age)
			return done
		}))
	if err != nil {
		return nil, err
	}
	stage := func(d time.Duration) error {
		var publishing errgroup.Group
		publishing.Go(func() error { return large.publishFor(ctx, d) })
		publishing.Go(func() error { return small.publishPaced(ctx, 0, latencyRate, d) })
		if err := publishing.Wait(); err != nil {
			return err
		}
		return errors.Join(small.finish(ctx, 1), large.finish(ctx, 1))
	}
	if err := stage(m.settings.Warmup); err != nil {
		return nil, err
	}
	times[0].reset()
	times[1].reset()
	warm := large.sent
	took, err := m.timed(ctx, func() (int, error) {
		err := stage(m.settings.Pace)
		return large.sent - warm, err
	})
	return []float64{times[0].at(0.50), times[1].at(0.50), times[0].at(0.99), times[1].at(0.99), float64(large.sent-warm) / took.Seconds()}, err
}
