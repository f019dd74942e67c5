package main

import (
	"context"
	"errors"
	"strings"
	"sync"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// rawPipeline has one work-queue stream and one consumer per stage. Unlike the mesh, it neither isolates
// executions nor serves them fairly, and a crash between a publish and its acknowledgment duplicates the item.
type rawPipeline struct {
	handlerGroup

	broker *rawBroker
	// async makes handlers return before their publish is confirmed. The confirmation acknowledges the item.
	async       bool
	connections []*nats.Conn
	consumers   []jetstream.Consumer
}

// handlerGroup owns the goroutines of a pipeline's handlers.
type handlerGroup struct {
	running  context.Context // ends at the first failure or at wait
	stop     context.CancelCauseFunc
	handlers sync.WaitGroup
}

// wait stops the handlers and returns their first failure.
func (g *handlerGroup) wait() error {
	g.stop(nil)
	g.handlers.Wait()
	if err := context.Cause(g.running); !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}

// startHandlers starts the handlers of one stage. It returns a function that passes a delivery to an idle one.
func startHandlers[T any](g *handlerGroup, handle func(T) error) func(T) {
	deliveries := make(chan T)
	for range pipelineHandlers {
		g.handlers.Go(func() { g.stop(receiveEach(g.running, deliveries, handle)) })
	}
	return func(delivery T) {
		select {
		case deliveries <- delivery:
		case <-g.running.Done():
		}
	}
}

// rawStagePending is JetStream's default limit on the unacknowledged messages of a consumer.
const rawStagePending = 1000

func newRawPipeline(ctx context.Context, b *rawBroker, async bool) *rawPipeline {
	p := &rawPipeline{broker: b, async: async}
	p.running, p.stop = context.WithCancelCause(ctx)
	return p
}

func (p *rawPipeline) startStage(ctx context.Context, stage int, handle func(payload []byte) outcome) error {
	nc, err := nats.Connect(p.broker.producer.ConnectedUrl())
	if err != nil {
		return err
	}
	p.connections = append(p.connections, nc)
	js, err := jetstream.New(nc)
	if err != nil {
		return err
	}
	name, next := stageName(stage), stageName(stage+1)
	config := rawStreamConfig(p.broker.stream.CachedInfo().Config.Replicas)
	config.Name, config.Subjects = name, []string{name + ".*"}
	consumer, err := createRawQueue(ctx, nc, config, rawConsumer(rawWorkers, "", rawStagePending))
	if err != nil {
		return err
	}
	p.consumers = append(p.consumers, consumer)
	unconfirmed := make(chan move, rawStagePending)
	p.handlers.Go(func() { p.stop(receiveEach(p.running, unconfirmed, p.acknowledge)) })
	forward := func(msg jetstream.Msg) error {
		handle(msg.Data())
		if stage == pipelineStages-1 {
			return msg.Ack()
		}
		return p.publish(js, next+strings.TrimPrefix(msg.Subject(), name), msg, unconfirmed)
	}
	_, err = consumer.Consume(startHandlers(&p.handlerGroup, forward)) // ends with the connection
	return err
}

// publish copies msg to subject. It then acknowledges msg or, in the asynchronous variant, adds it to unconfirmed.
func (p *rawPipeline) publish(js jetstream.JetStream, subject string, msg jetstream.Msg, unconfirmed chan<- move) error {
	if !p.async {
		if _, err := js.Publish(p.running, subject, msg.Data()); err != nil {
			return err
		}
		return msg.Ack()
	}
	ack, err := js.PublishAsync(subject, msg.Data())
	if err == nil {
		unconfirmed <- move{msg, ack} // has room for every unacknowledged message
	}
	return err
}

func (p *rawPipeline) acknowledge(m move) error {
	select {
	case <-m.ack.Ok():
		return m.msg.Ack()
	case err := <-m.ack.Err():
		return err
	case <-p.running.Done():
		return p.running.Err()
	}
}

// receiveEach calls handle for each element of from, until it fails or ctx is done.
func receiveEach[T any](ctx context.Context, from <-chan T, handle func(T) error) error {
	for {
		select {
		case v := <-from:
			if err := handle(v); err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func (p *rawPipeline) submit(ctx context.Context, execution string, payload []byte) error {
	_, err := p.broker.publisher.Publish(ctx, stageName(0)+"."+execution, payload)
	return err
}

func (p *rawPipeline) remaining(ctx context.Context) (unsettled, dead int64, err error) {
	for _, c := range p.consumers {
		info, err := c.Info(ctx)
		if err != nil {
			return 0, 0, err
		}
		unsettled += int64(info.NumPending) + int64(info.NumAckPending)
	}
	return unsettled, 0, nil
}

// close stops the handlers and returns their first failure.
func (p *rawPipeline) close() error {
	err := p.wait()
	for _, nc := range p.connections {
		nc.Close()
	}
	return err
}
