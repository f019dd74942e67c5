package main

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strconv"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/pkg/client"
)

// Rows of the join scenario.
const (
	memberHeapRow = "server heap per member"
	readerHeapRow = "growth of the reader's heap"
)

var joinRows = []row{{"members", "/s"}, {memberHeapRow, "B"}, {readerHeapRow, "MiB"}}

const (
	splitRoute = "split"
	sumRoute   = "sum"
	// largeFanOut and smallFanOut are the follow-ups per input message in the join and fan-out scenarios.
	largeFanOut = 1000
	smallFanOut = 10
	fanOutRuns  = 100
)

// memberResult is the result of every member.
var memberResult = []byte(`{"words":12345}`)

// largeJoin runs one execution whose final stage reads all results. It measures the server's heap, including its caches,
// when that stage starts.
func largeJoin(ctx context.Context, m *measurement, mesh *meshBroker) ([]float64, error) {
	before, err := m.server.usageAfterGC()
	if err != nil {
		return nil, err
	}
	members := m.settings.JoinMembers
	var serverHeap, readerHeap atomic.Int64
	split := func(_ context.Context, d *client.Delivery) error { return emitItems(d, largeFanOut, nil) }
	sum := func(ctx context.Context, d *client.Delivery) error {
		retained, err := m.server.usageAfterGC()
		if err != nil {
			return err
		}
		serverHeap.Store(int64(retained.Heap) - int64(before.Heap))
		initial := liveHeap()
		return readResults(ctx, d, members, func(n int) {
			if n%(members/10) == 0 {
				readerHeap.Store(max(readerHeap.Load(), liveHeap()-initial))
			}
		})
	}
	err = errors.Join(mesh.workAll(ctx, splitRoute, 1, split), mesh.workAll(ctx, stageName(0), maxInFlight, returnResult), mesh.workAll(ctx, sumRoute, 1, sum))
	if err != nil {
		return nil, err
	}
	took, err := m.timed(ctx, func() (int, error) {
		const id = "join"
		return members, runToEnd(ctx, mesh.producer, id, members/largeFanOut, &client.Message{To: client.Queue(id, sumRoute)})
	})
	return []float64{float64(members) / took.Seconds(), float64(serverHeap.Load()) / float64(members), float64(readerHeap.Load()) / mebibyte}, err
}

// fanOut measures the items per second of a pipeline that receives them from a handler, smallFanOut at a time. If
// hasJoins is set, one more message then reads the results of those items.
func fanOut(hasJoins bool) func(context.Context, *measurement, *meshBroker) ([]float64, error) {
	return func(ctx context.Context, m *measurement, mesh *meshBroker) ([]float64, error) {
		for route, handle := range fanOutHandlers(hasJoins) {
			if err := mesh.workAll(ctx, route, pipelineHandlers, handle); err != nil {
				return nil, err
			}
		}
		runAll := func(prefix string, inputs int) error {
			var runs errgroup.Group
			for i := range fanOutRuns {
				runs.Go(func() error { return runToEnd(ctx, mesh.producer, prefix+strconv.Itoa(i), inputs, nil) })
			}
			return runs.Wait()
		}
		if err := runAll("warm-", 1); err != nil {
			return nil, err
		}
		items := m.settings.FanOutItems
		took, err := m.timed(ctx, func() (int, error) { return items, runAll("run-", items/fanOutRuns/smallFanOut) })
		return []float64{float64(items) / took.Seconds()}, err
	}
}

// fanOutHandlers returns the handlers of fanOut by route.
func fanOutHandlers(hasJoins bool) map[string]client.Handler {
	payload := make([]byte, pipelinePayload)
	handlers := map[string]client.Handler{
		splitRoute: func(_ context.Context, d *client.Delivery) error {
			if !hasJoins {
				return emitItems(d, smallFanOut, payload)
			}
			return d.After(sumRoute, nil, func(j *client.Join) error { return emitItems(j, smallFanOut, payload) })
		},
		stageName(pipelineStages - 1): returnResult,
		sumRoute: func(ctx context.Context, d *client.Delivery) error {
			return readResults(ctx, d, smallFanOut, func(int) {})
		},
	}
	for stage := range pipelineStages - 1 {
		next := stageName(stage + 1)
		handlers[stageName(stage)] = func(_ context.Context, d *client.Delivery) error { return d.Emit(next, d.Data) }
	}
	return handlers
}

// emitter is a delivery or a join.
type emitter interface {
	Emit(route string, data []byte, opts ...client.PublishOption) error
}

func emitItems(to emitter, n int, payload []byte) error {
	for range n {
		if err := to.Emit(stageName(0), payload); err != nil {
			return err
		}
	}
	return nil
}

func returnResult(_ context.Context, d *client.Delivery) error {
	d.SetResult(memberResult)
	return nil
}

// readResults checks that d's join has want results. It calls progress with the count after each.
func readResults(ctx context.Context, d *client.Delivery, want int, progress func(n int)) error {
	n := 0
	for _, err := range d.Results(ctx) {
		if err != nil {
			return err
		}
		n++
		progress(n)
	}
	if n != want {
		return fmt.Errorf("got %d results, want %d", n, want)
	}
	return nil
}

// runToEnd starts an execution with messages for splitRoute, and waits for its success. final may be nil.
func runToEnd(ctx context.Context, c *client.Client, id string, inputs int, final *client.Message) error {
	input := slices.Repeat([]client.Message{{To: client.Queue(id, splitRoute)}}, inputs)
	if _, err := c.StartExecution(ctx, id, client.Start{Input: input, Final: final}); err != nil {
		return err
	}
	_, err := c.WaitExecutionResult(ctx, id)
	return err
}

func liveHeap() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}
