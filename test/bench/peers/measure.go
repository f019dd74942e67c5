package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

// These values match test/bench.
const (
	callers      = 64
	payloadSize  = 128
	maxJobs      = 4 << 20
	pollInterval = 10 * time.Millisecond
)

// startTimeout limits the time until a server accepts connections.
const startTimeout = 30 * time.Second

// measure starts the system's server on a fresh directory below data. It returns the jobs per second
// from the first enqueue after the warm-up until the last job is completed.
func measure(ctx context.Context, sys system, pipeline bool, data string, warmup, duration time.Duration) (rate float64, err error) {
	dir, err := os.MkdirTemp(data, "waybill-bench-")
	if err != nil {
		return 0, err
	}
	defer os.RemoveAll(dir)
	port, err := freePort(ctx)
	if err != nil {
		return 0, err
	}
	s, err := sys.start(ctx, dir, port)
	if err != nil {
		return 0, err
	}
	defer func() { err = s.stop(err) }()
	f := &flow{stages: 1, size: payloadSize, calls: make([]atomic.Uint32, maxJobs)}
	if f.queue, err = awaitServer(ctx, sys, net.JoinHostPort(loopback, port)); err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, f.queue.close(ctx)) }()
	if pipeline {
		q, ok := f.queue.(*asynqQueue)
		if !ok {
			return 0, fmt.Errorf("%s cannot run a pipeline", sys.Name)
		}
		f.queue, f.stages, f.size = &asynqPipeline{q, make(chan struct{}, pipelineItems)}, pipelineStages, pipelinePayload
	}
	if err := f.queue.work(ctx, f.handle); err != nil {
		return 0, err
	}
	if err := f.run(ctx, warmup); err != nil {
		return 0, err
	}
	warm, began := f.sent.Load(), time.Now()
	err = f.run(ctx, duration)
	return float64(f.sent.Load()-warm) / time.Since(began).Seconds(), err
}

// awaitServer connects to a server that is starting.
func awaitServer(ctx context.Context, sys system, address string) (q queue, err error) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	timeout := poll(ctx, func() (bool, error) {
		q, err = sys.connect(ctx, address)
		return err == nil, nil
	})
	return q, errors.Join(timeout, err)
}

// flow sends numbered jobs through a queue and counts how often each is handled.
type flow struct {
	queue         queue
	stages        int64 // expected handler calls per job
	size          int   // of a payload, in bytes
	sent, handled atomic.Int64
	calls         []atomic.Uint32 // handler calls per job
}

func (f *flow) handle(payload []byte) {
	f.calls[binary.LittleEndian.Uint64(payload)].Add(1)
	f.handled.Add(1)
}

// run enqueues jobs for duration d and waits until all are completed. It returns an error unless each
// was handled once per stage.
func (f *flow) run(ctx context.Context, d time.Duration) error {
	end := time.Now().Add(d)
	var producers errgroup.Group
	for range callers {
		producers.Go(func() (err error) {
			for err == nil && time.Now().Before(end) && f.sent.Load() <= maxJobs-callers {
				payload := make([]byte, f.size)
				binary.LittleEndian.PutUint64(payload, uint64(f.sent.Add(1)-1))
				err = f.queue.enqueue(ctx, payload)
			}
			return err
		})
	}
	if err := producers.Wait(); err != nil {
		return err
	}
	err := poll(ctx, func() (bool, error) {
		if f.handled.Load() < f.stages*f.sent.Load() {
			return false, nil
		}
		n, err := f.queue.running(ctx)
		return n == 0, err
	})
	if err != nil {
		return fmt.Errorf("%d of %d calls: %w", f.handled.Load(), f.stages*f.sent.Load(), err)
	}
	for job := range f.sent.Load() {
		if n := f.calls[job].Load(); int64(n) != f.stages {
			return fmt.Errorf("job %d was handled %d times", job, n)
		}
	}
	return nil
}

// poll calls check until it returns true or an error, or ctx is done.
func poll(ctx context.Context, check func() (bool, error)) error {
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for {
		if ok, err := check(); ok || err != nil {
			return err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}
