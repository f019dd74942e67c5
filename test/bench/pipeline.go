package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/waybill-mq/waybill/pkg/client"
)

// The shape of the pipeline scenarios. The program in test/bench/peers has the same values.
const (
	pipelineStages   = 3
	pipelineHandlers = 10   // per stage
	pipelinePayload  = 1024 // bytes
	// pipelineItems limits the unfinished items, so that a longer run does not have a larger backlog.
	pipelineItems = 5000
)

// pipelineScenario is the name of the scenario with 100 executions on one node.
const pipelineScenario = "pipeline"

// firstResultScenario is the name of the scenario that runs firstResult.
const firstResultScenario = "first-result"

// pipelineClient is the producer and the workers of a pipeline. Each stage has its own connection.
type pipelineClient interface {
	// startStage starts the handlers of a stage. They call handle and pass the item to the next stage.
	startStage(ctx context.Context, stage int, handle func(payload []byte) outcome) error
	// submit publishes an item to the first stage and waits for its confirmation.
	submit(ctx context.Context, execution string, payload []byte) error
	remaining(ctx context.Context) (unsettled, dead int64, err error)
}

// pipelineBroker lets a flow use a pipeline. The flow sees one handler call per item and stage.
type pipelineBroker struct {
	broker

	client     pipelineClient
	executions uint64
	unfinished chan struct{} // one element per item that has not reached the last stage
}

// pipeline measures the items per second that pass through all stages, spread over the given number of executions.
func pipeline(executions uint64) func(ctx context.Context, m *measurement) ([]float64, error) {
	return onPipeline(executions, func(ctx context.Context, m *measurement, p *pipelineBroker) ([]float64, error) {
		f := newFlow(p, 1, pipelinePayload)
		f.publishBlocking = p.publishBlocking
		if m.system.baseline != nil { // a remote broker creates queues slowly, so the warm-up must reach every execution
			f.minMessages = int64(executions)
		}
		rate, err := throughput(ctx, m, f, pipelineStages, 1)
		if mesh, ok := m.broker.(*meshBroker); ok && err == nil {
			err = mesh.checkRouterLoad(ctx)
		}
		return []float64{rate}, err
	})
}

// firstResultRuns is the number of executions whose median firstResult reports. They run one after another.
const firstResultRuns = 3

// firstResult measures the median milliseconds from the first publish of a new execution until the item reaches the last
// stage, and separately those of the first execution after the server's start. The workers are already running. A direct
// client creates no queues, because its executions share them.
func firstResult(ctx context.Context, m *measurement, p *pipelineBroker) ([]float64, error) {
	calls := make(chan struct{}, (1+firstResultRuns)*pipelineStages)
	err := p.work(ctx, work{handle: func([]byte) outcome {
		calls <- struct{}{}
		return done
	}})
	if err != nil {
		return nil, err
	}
	times := make([]float64, 1+firstResultRuns)
	_, err = m.timed(ctx, func() (int, error) {
		for i := range times {
			start := time.Now()
			if err := p.client.submit(ctx, "run-"+strconv.Itoa(i), make([]byte, pipelinePayload)); err != nil {
				return 0, err
			}
			for range pipelineStages {
				select {
				case <-calls:
				case <-ctx.Done():
					return 0, context.Cause(ctx)
				}
			}
			times[i] = float64(time.Since(start)) / float64(time.Millisecond)
		}
		return len(times), nil
	})
	return []float64{median(times[1:]), times[0]}, err
}

// onPipeline returns a scenario that calls run with the pipeline of the measured system.
func onPipeline(executions uint64, run func(context.Context, *measurement, *pipelineBroker) ([]float64, error)) func(context.Context, *measurement) ([]float64, error) {
	return func(ctx context.Context, m *measurement) (_ []float64, err error) {
		p := &pipelineBroker{broker: m.broker, executions: executions, unfinished: make(chan struct{}, pipelineItems)}
		switch b := m.broker.(type) {
		case *meshBroker:
			p.client = meshPipeline{b}
		case *rawBroker:
			stages := newRawPipeline(ctx, b, m.system.name == rawAsync)
			defer func() { err = errors.Join(err, stages.close()) }()
			ctx, p.client = stages.running, stages
		case directClient:
			stages := newDirectPipeline(ctx, m.system, b)
			defer func() { err = errors.Join(err, stages.close(context.WithoutCancel(ctx))) }()
			ctx, p.client = stages.running, stages
		default:
			return nil, fmt.Errorf("%T cannot run a pipeline", b)
		}
		return run(ctx, m, p)
	}
}

func (p *pipelineBroker) work(ctx context.Context, w work) error {
	for stage := range pipelineStages - 1 {
		if err := p.client.startStage(ctx, stage, w.handle); err != nil {
			return err
		}
	}
	return p.client.startStage(ctx, pipelineStages-1, func(payload []byte) outcome {
		select {
		case <-p.unfinished:
		default: // a duplicate, which the flow reports
		}
		return w.handle(payload)
	})
}

func (p *pipelineBroker) publishBlocking(ctx context.Context, payload []byte) error {
	select {
	case p.unfinished <- struct{}{}:
		return p.client.submit(ctx, "run-"+strconv.FormatUint(binary.LittleEndian.Uint64(payload)%p.executions, 10), payload)
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (p *pipelineBroker) remaining(ctx context.Context) (unsettled, dead int64, err error) {
	return p.client.remaining(ctx)
}

func stageName(stage int) string { return "stage" + strconv.Itoa(stage) }

// meshPipeline passes items to the next stage as atomic follow-ups.
type meshPipeline struct{ *meshBroker }

func (p meshPipeline) startStage(ctx context.Context, stage int, handle func(payload []byte) outcome) error {
	next := stageName(stage + 1)
	return p.workAll(ctx, stageName(stage), pipelineHandlers, func(_ context.Context, d *client.Delivery) error {
		handle(d.Data)
		if stage == pipelineStages-1 {
			return nil
		}
		return d.Emit(next, d.Data)
	})
}

func (p meshPipeline) submit(ctx context.Context, execution string, payload []byte) error {
	p.published.Add(pipelineStages)
	_, err := p.producer.Publish(ctx, client.Queue(execution, stageName(0)), payload)
	return err
}
