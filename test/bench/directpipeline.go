package main

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
)

// directClient is a remote broker's own client, as a pipeline uses it.
type directClient interface {
	broker
	// subscribe creates a queue and passes its messages to deliver, with a prefetch of about rawStagePending.
	subscribe(ctx context.Context, queue int, deliver func(directDelivery)) error
	// publishConfirmed stores a message and waits for the broker's confirmation. It is safe for concurrent use.
	publishConfirmed(ctx context.Context, queue int, payload []byte) error
}

// directDelivery is a message that a directClient has received.
type directDelivery struct {
	payload []byte
	ack     func() error
}

// directPipeline has one queue per stage on a remote broker, for all executions. Like the router, a handler publishes
// the follow-up, waits for its confirmation and then acknowledges the item.
type directPipeline struct {
	handlerGroup

	system   system
	producer directClient
	stages   []directClient
	inFlight atomic.Int64 // items that are being handled and are not yet acknowledged
}

func newDirectPipeline(ctx context.Context, sys system, producer directClient) *directPipeline {
	p := &directPipeline{system: sys, producer: producer}
	p.running, p.stop = context.WithCancelCause(ctx)
	return p
}

func (p *directPipeline) startStage(ctx context.Context, stage int, handle func(payload []byte) outcome) error {
	b, err := p.system.connect(ctx, p.system.at)
	if err != nil {
		return err
	}
	c, _ := b.(directClient) // has the type of the producer
	p.stages = append(p.stages, c)
	return c.subscribe(ctx, stage, startHandlers(&p.handlerGroup, func(d directDelivery) error {
		p.inFlight.Add(1)
		defer p.inFlight.Add(-1)
		handle(d.payload)
		if stage < pipelineStages-1 {
			if err := c.publishConfirmed(p.running, stage+1, d.payload); err != nil {
				return fmt.Errorf("failed to publish a follow-up: %w", err)
			}
		}
		return d.ack()
	}))
}

func (p *directPipeline) submit(ctx context.Context, _ string, payload []byte) error {
	return p.producer.publishConfirmed(ctx, 0, payload)
}

// remaining queries the client of the last stage, which also counts the queues of the earlier stages.
func (p *directPipeline) remaining(ctx context.Context) (unsettled, dead int64, err error) {
	unsettled, dead, err = p.stages[pipelineStages-1].remaining(ctx)
	return unsettled + p.inFlight.Load(), dead, err
}

// close stops the handlers and returns the failures of handlers and clients.
func (p *directPipeline) close(ctx context.Context) error {
	err := p.wait()
	for _, c := range p.stages {
		err = errors.Join(err, c.close(ctx))
	}
	return err
}
