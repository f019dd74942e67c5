package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Rows of the executions scenario.
const (
	executionTimeRow = "time per execution"
	messageTimeRow   = "time per ordinary message"
	executionCPURow  = "server CPU per execution"
	messageCPURow    = "server CPU per ordinary message"
	executionHeapRow = "heap per execution"
	statusManyRow    = "status p50"
	statusFewRow     = "status p50 with 10 executions"
	idleManyRow      = "idle CPU"
	idleFewRow       = "idle CPU with 10 executions"
)

var executionRows = []row{
	{executionTimeRow, "µs"}, {messageTimeRow, "µs"}, {executionCPURow, "µs"}, {messageCPURow, "µs"}, {executionHeapRow, "B"},
	{statusManyRow, "ms"}, {statusFewRow, "ms"}, {idleManyRow, "ms/s"}, {idleFewRow, "ms/s"},
}

func executionCell(row string) cell { return cell{"executions", meshAlways, row} }

const (
	fewExecutions  = 10
	executionTurns = 10 // times that the load alternates between the two meshes
)

// executionMesh is one of the two meshes of the executions scenario.
type executionMesh struct {
	*meshBroker

	server        *server
	sent, handled atomic.Int64
	started       atomic.Int64  // executions
	took, cpu     time.Duration // of all calls of repeat
}

// executions compares a mesh that runs many executions of one message with a second mesh, which has fewExecutions and
// handles ordinary messages. The two take turns, so that the machine's load affects both alike.
func executions(ctx context.Context, m *measurement) (_ []float64, err error) {
	second, err := startServer(ctx, m.system, filepath.Dir(m.server.dir))
	if err != nil {
		return nil, err
	}
	defer second.stop()
	many := &executionMesh{meshBroker: &meshBroker{url: m.server.url}, server: m.server}
	few := &executionMesh{meshBroker: &meshBroker{url: second.url}, server: second}
	defer func() { err = errors.Join(err, many.close(ctx), few.close(ctx)) }()
	if err := errors.Join(many.prepare(ctx), few.prepare(ctx)); err != nil {
		return nil, err
	}
	costs, err := compareCosts(ctx, m, many, few)
	if err != nil {
		return nil, err
	}
	status, err := compareStatus(ctx, int64(min(m.settings.Executions, 2000)), many, few)
	if err != nil {
		return nil, err
	}
	idleCPU, err := compareIdleCPU(ctx, m.settings.Idle, many.server, few.server)
	return slices.Concat(costs, status, idleCPU), err
}

// prepare starts a worker for all executions, and runs the first few.
func (e *executionMesh) prepare(ctx context.Context) error {
	if err := e.start(ctx); err != nil {
		return err
	}
	err := e.workAll(ctx, route(0), maxInFlight, func(context.Context, *client.Delivery) error {
		e.handled.Add(1)
		return nil
	})
	if err == nil {
		err = e.repeat(ctx, fewExecutions, e.runExecution)
	}
	e.took, e.cpu = 0, 0
	return err
}

func executionID(n int64) string { return fmt.Sprintf("run-%06d", n) }

func (e *executionMesh) runExecution(ctx context.Context, payload []byte) error {
	id := executionID(e.started.Add(1) - 1)
	if _, err := e.producer.Publish(ctx, client.Queue(id, route(0)), payload); err != nil {
		return err
	}
	_, err := e.producer.CloseExecution(ctx, id)
	return err
}

// repeat calls send n times from smallWindow goroutines, and waits until each message has been handled.
func (e *executionMesh) repeat(ctx context.Context, n int, send func(context.Context, []byte) error) error {
	before, err := e.server.usage()
	if err != nil {
		return err
	}
	began, payload := time.Now(), make([]byte, 128)
	var callers errgroup.Group
	for first := range smallWindow {
		callers.Go(func() (err error) {
			for i := first; i < n && err == nil; i += smallWindow {
				err = send(ctx, payload)
			}
			return err
		})
	}
	if err := callers.Wait(); err != nil {
		return err
	}
	want := e.sent.Add(int64(n))
	if err := poll(ctx, pollInterval, func() (bool, error) { return e.handled.Load() == want, nil }); err != nil {
		return fmt.Errorf("%d of %d calls: %w", e.handled.Load(), want, err)
	}
	e.took += time.Since(began)
	after, err := e.server.usage()
	e.cpu += after.since(before).CPU
	return err
}

// compareCosts runs the load, and returns the values of executionRows up to the heap.
func compareCosts(ctx context.Context, m *measurement, many, few *executionMesh) ([]float64, error) {
	before, err := many.server.usageAfterGC()
	if err != nil {
		return nil, err
	}
	perTurn := m.settings.Executions / executionTurns
	_, err = m.timed(ctx, func() (_ int, err error) {
		for turn := 0; turn < executionTurns && err == nil; turn++ {
			err = errors.Join(few.repeat(ctx, perTurn, few.publishBlocking), many.repeat(ctx, perTurn, many.runExecution))
		}
		return m.settings.Executions, err
	})
	if err != nil {
		return nil, err
	}
	if err := sleep(ctx, m.settings.Settle); err != nil {
		return nil, err
	}
	after, err := many.server.usageAfterGC()
	_, fewErr := few.server.usageAfterGC() // so that neither mesh has a periodic collection while it is idle
	n, heap := float64(m.settings.Executions), float64(after.Heap)-float64(before.Heap)
	return []float64{micros(many.took) / n, micros(few.took) / n, micros(many.cpu) / n, micros(few.cpu) / n, heap / n}, errors.Join(err, fewErr)
}

// compareStatus returns the median latency of status requests on each mesh. The requests cover the whole range of
// executions, so they fail if a mesh has saved heap by expiring summaries.
func compareStatus(ctx context.Context, requests int64, many, few *executionMesh) ([]float64, error) {
	var times [2]samples
	for request := range requests {
		for i, e := range []*executionMesh{many, few} {
			id, began := executionID(request*e.started.Load()/requests), time.Now()
			status, err := e.producer.ExecutionStatus(ctx, id)
			times[i].add(time.Since(began))
			if err == nil && !status.Finished { // without settings.Settle, an acknowledgment can still be in transit
				status, err = e.producer.WaitExecution(ctx, id)
			}
			if err != nil {
				return nil, err
			}
			if status.State != protocol.ExecutionSucceeded {
				return nil, fmt.Errorf("execution %s is %s, not succeeded", id, status.State)
			}
		}
	}
	return []float64{times[0].at(0.5), times[1].at(0.5)}, nil
}

// compareIdleCPU returns the milliseconds of CPU time per second that each server uses during the same period.
func compareIdleCPU(ctx context.Context, period time.Duration, servers ...*server) ([]float64, error) {
	values := make([]float64, len(servers))
	var measuring errgroup.Group
	for i, s := range servers {
		measuring.Go(func() error {
			before, beforeErr := s.usage()
			err := sleep(ctx, period)
			after, afterErr := s.usage()
			values[i] = 1000 * after.since(before).CPU.Seconds() / period.Seconds()
			return errors.Join(beforeErr, err, afterErr)
		})
	}
	return values, measuring.Wait()
}
