package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/pkg/client"
)

const (
	largeRunScenario = "large-run"
	// largeRunMemory is the node's memory in MiB.
	largeRunMemory = 512
	// largeRunHandlers is the concurrency of the last stage, whose handlers take handlerTime.
	largeRunHandlers = 200
	// largeRunPayload is the size of an item in bytes.
	largeRunPayload = 128
	// batchesPerInput is the fan-out of the first stage. Each batch then emits largeFanOut items.
	batchesPerInput = 10
	batchRoute      = "batch"
	smallRunPause   = 500 * time.Millisecond
)

// Rows of the large-run scenario.
const (
	lastStageRow = "busy share of the last stage"
	smallRunRow  = "longest small run"
)

var largeRunRows = []row{{"items", "/s"}, {lastStageRow, "%"}, {smallRunRow, "s"}, {peakRow, "MiB"}}

// largeRun measures an execution whose items do not fit the node at once, and whose last stage is the slowest. Small
// executions use the same workers meanwhile.
func largeRun(ctx context.Context, m *measurement, mesh *meshBroker) ([]float64, error) {
	var stages largeRunStages
	err := errors.Join(
		mesh.workAll(ctx, splitRoute, pipelineHandlers, stages.split, client.Backpressure(true)),
		mesh.workAll(ctx, batchRoute, pipelineHandlers, stages.batch, client.Backpressure(true)),
		mesh.workAll(ctx, stageName(0), largeRunHandlers, stages.item),
	)
	if err != nil {
		return nil, err
	}
	items, finished := m.settings.LargeRunItems, make(chan struct{})
	var longest time.Duration
	took, err := m.timed(ctx, func() (int, error) {
		runs, ctx := errgroup.WithContext(ctx)
		runs.Go(func() error {
			defer close(finished)
			return runToEnd(ctx, mesh.producer, largeRunScenario, items/largeFanOut/batchesPerInput, nil)
		})
		runs.Go(func() (err error) {
			longest, err = longestSmallRun(ctx, mesh.producer, finished)
			return err
		})
		return items, runs.Wait()
	})
	if err != nil {
		return nil, err
	}
	if handled := stages.handled.Load(); handled != int64(items) {
		return nil, fmt.Errorf("handled %d items, want %d", handled, items)
	}
	share := 100 * stages.clock.add(0).Seconds() / took.Seconds() / largeRunHandlers
	return []float64{float64(items) / took.Seconds(), share, longest.Seconds(), float64(m.cost.Server.PeakRSS >> 10)}, nil
}

// longestSmallRun runs one execution after another until finished is closed, and returns the longest duration.
func longestSmallRun(ctx context.Context, c *client.Client, finished <-chan struct{}) (longest time.Duration, err error) {
	for i := 0; ; i++ {
		began := time.Now()
		if err := runToEnd(ctx, c, "small-"+strconv.Itoa(i), 1, nil); err != nil {
			return 0, err
		}
		longest = max(longest, time.Since(began))
		select {
		case <-finished:
			return longest, nil
		case <-time.After(smallRunPause):
		}
	}
}

// largeRunStages has the handlers of largeRun. A small execution has one item per batch.
type largeRunStages struct {
	clock   busyClock    // of the last stage
	handled atomic.Int64 // items of the large execution
}

func (*largeRunStages) split(_ context.Context, d *client.Delivery) error {
	for range batchesPerInput {
		if err := d.Emit(batchRoute, nil); err != nil {
			return err
		}
	}
	return nil
}

func (*largeRunStages) batch(_ context.Context, d *client.Delivery) error {
	n := 1
	if d.Execution == largeRunScenario {
		n = largeFanOut
	}
	return emitItems(d, n, make([]byte, largeRunPayload))
}

func (s *largeRunStages) item(ctx context.Context, d *client.Delivery) error {
	s.clock.add(1)
	defer s.clock.add(-1)
	if d.Execution == largeRunScenario {
		s.handled.Add(1)
	}
	return sleep(ctx, handlerTime)
}
