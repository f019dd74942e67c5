package main

import (
	"context"
	"strconv"
	"time"

	"github.com/hibiken/asynq"
)

// The shape of the pipeline scenario. These values match test/bench.
const (
	pipelineStages   = 3
	pipelineHandlers = 10
	pipelinePayload  = 1024
	pipelineItems    = 5000
)

// pipelineCheckInterval is shorter than asynqCheckInterval, because later stages often empty their queues.
const pipelineCheckInterval = 5 * time.Millisecond

// asynqPipeline has one queue and one worker server per stage, which all executions share. Each handler
// enqueues the item for the next stage before it returns.
type asynqPipeline struct {
	*asynqQueue

	unfinished chan struct{} // one element per item that has not reached the last stage
}

func stageName(stage int) string { return "stage" + strconv.Itoa(stage) }

func (p *asynqPipeline) work(_ context.Context, handle func(payload []byte)) error {
	for stage := range pipelineStages {
		s := asynq.NewServer(p.redis, asynq.Config{
			Concurrency: pipelineHandlers, Queues: map[string]int{stageName(stage): 1},
			TaskCheckInterval: pipelineCheckInterval, LogLevel: asynq.WarnLevel,
		})
		err := s.Start(asynq.HandlerFunc(func(ctx context.Context, task *asynq.Task) error {
			handle(task.Payload())
			if stage < pipelineStages-1 {
				return p.enqueueAt(ctx, stage+1, task.Payload())
			}
			select {
			case <-p.unfinished:
			default: // a duplicate, which the flow reports
			}
			return nil
		}))
		if err != nil {
			return err
		}
		p.servers = append(p.servers, s)
	}
	return nil
}

func (p *asynqPipeline) enqueue(ctx context.Context, payload []byte) error {
	select {
	case p.unfinished <- struct{}{}:
		return p.enqueueAt(ctx, 0, payload)
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (p *asynqPipeline) enqueueAt(ctx context.Context, stage int, payload []byte) error {
	_, err := p.client.EnqueueContext(ctx, asynq.NewTask("bench", payload), asynq.Queue(stageName(stage)))
	return err
}

func (p *asynqPipeline) running(context.Context) (n int, err error) {
	for stage := range pipelineStages {
		info, err := p.inspector.GetQueueInfo(stageName(stage))
		if err != nil {
			return 0, err
		}
		n += info.Size
	}
	return n, nil
}
