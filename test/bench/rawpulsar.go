package main

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/log"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/sync/semaphore"

	"github.com/waybill-mq/waybill/test/brokers/live"
)

// pulsarConfig is the adapter configuration for one measurement.
type pulsarConfig struct {
	URL       string `json:"url"`
	AdminURL  string `json:"admin_url"`
	Tenant    string `json:"tenant"`
	Namespace string `json:"namespace"`
}

// provisionPulsar creates a namespace and returns its pulsarConfig as JSON.
func provisionPulsar(p *live.Pulsar) (at string, remove func() error, err error) {
	name, err := p.MakeNamespace()
	if err != nil {
		return "", nil, err
	}
	text, err := json.Marshal(pulsarConfig{p.URL(), p.AdminURL(), live.Tenant, name})
	return string(text), func() error { return nil }, err
}

// pulsarBroker uses Pulsar with one producer and one shared subscription per queue. It keeps the
// client's defaults except for batching, because the messages of a batch cannot be distinguished.
type pulsarBroker struct {
	server    *live.Pulsar
	at        pulsarConfig
	client    pulsar.Client
	producers []pulsar.Producer
	consumers []pulsar.Consumer
	pending   *semaphore.Weighted
	inFlight  atomic.Int64          // received but not yet acknowledged
	failure   atomic.Pointer[error] // first asynchronous error
	stop      context.CancelFunc
	wg        sync.WaitGroup

	createProducer sync.Once // for publishConfirmed
}

func connectPulsar(p *live.Pulsar) func(ctx context.Context, url string) (broker, error) {
	return func(_ context.Context, at string) (broker, error) {
		b := &pulsarBroker{server: p, pending: semaphore.NewWeighted(window)}
		if err := json.Unmarshal([]byte(at), &b.at); err != nil {
			return nil, err
		}
		var err error
		b.client, err = pulsar.NewClient(pulsar.ClientOptions{
			URL: b.at.URL, Logger: log.NewLoggerWithSlog(slog.New(slog.DiscardHandler)), MetricsRegisterer: prometheus.NewRegistry(),
		})
		return b, err
	}
}

func (b *pulsarBroker) fail(err error) {
	if err != nil {
		b.failure.CompareAndSwap(nil, &err)
	}
}

func (b *pulsarBroker) work(ctx context.Context, w work) error {
	if w.observers > 0 || w.backoff != nil {
		return errors.New("topics and failures are not measured on raw Pulsar")
	}
	ctx, b.stop = context.WithCancel(ctx)
	for queue := range w.queues {
		err := b.consume(ctx, queue, func(consumer pulsar.Consumer, m pulsar.Message) {
			b.inFlight.Add(1)
			w.handle(m.Payload())
			b.fail(consumer.Ack(m))
			b.inFlight.Add(-1)
		})
		if err != nil {
			return err
		}
		producer, err := b.newProducer(queue)
		if err != nil {
			return err
		}
		b.producers = append(b.producers, producer)
	}
	return nil
}

func (b *pulsarBroker) topic(queue int) string {
	return "persistent://" + b.at.Tenant + "/" + b.at.Namespace + "/" + route(queue)
}

func (b *pulsarBroker) newProducer(queue int) (pulsar.Producer, error) {
	return b.client.CreateProducer(pulsar.ProducerOptions{Topic: b.topic(queue), DisableBatching: true, MaxPendingMessages: window})
}

func (b *pulsarBroker) subscribe(ctx context.Context, queue int, deliver func(directDelivery)) error {
	ctx, b.stop = context.WithCancel(ctx)
	return b.consume(ctx, queue, func(consumer pulsar.Consumer, m pulsar.Message) {
		deliver(directDelivery{m.Payload(), func() error { return consumer.Ack(m) }})
	})
}

func (b *pulsarBroker) consume(ctx context.Context, queue int, handle func(pulsar.Consumer, pulsar.Message)) error {
	consumer, err := b.client.Subscribe(pulsar.ConsumerOptions{
		Topic: b.topic(queue), SubscriptionName: "raw", Type: pulsar.Shared, SubscriptionInitialPosition: pulsar.SubscriptionPositionEarliest,
	})
	if err != nil {
		return err
	}
	b.consumers = append(b.consumers, consumer)
	b.wg.Go(func() {
		for {
			m, err := consumer.Receive(ctx)
			if ctx.Err() != nil {
				return
			}
			if err != nil {
				b.fail(err)
				return
			}
			handle(consumer, m)
		}
	})
	return nil
}

// publishConfirmed creates the producer at its first call. A client of a pipeline publishes to only one queue.
func (b *pulsarBroker) publishConfirmed(ctx context.Context, queue int, payload []byte) error {
	b.createProducer.Do(func() {
		producer, err := b.newProducer(queue)
		b.fail(err)
		if err == nil {
			b.producers = append(b.producers, producer)
		}
	})
	if failure := b.failure.Load(); failure != nil {
		return *failure
	}
	_, err := b.producers[0].Send(ctx, &pulsar.ProducerMessage{Payload: payload})
	return err
}

func (b *pulsarBroker) publish(ctx context.Context, queue int, payload []byte) error {
	if err := b.pending.Acquire(ctx, 1); err != nil {
		return err
	}
	b.producers[queue].SendAsync(ctx, &pulsar.ProducerMessage{Payload: payload}, func(_ pulsar.MessageID, _ *pulsar.ProducerMessage, err error) {
		b.fail(err)
		b.pending.Release(1)
	})
	return nil
}

func (b *pulsarBroker) flush(ctx context.Context) error {
	if err := b.pending.Acquire(ctx, window); err != nil {
		return err
	}
	b.pending.Release(window)
	if failure := b.failure.Load(); failure != nil {
		return *failure
	}
	return nil
}

func (b *pulsarBroker) remaining(context.Context) (unsettled, dead int64, err error) {
	held, err := b.server.MessageCount(b.at.Namespace)
	return held + b.inFlight.Load(), 0, err
}

func (b *pulsarBroker) redrive(context.Context) error {
	return errors.New("a redrive is not measured on raw Pulsar")
}

func (b *pulsarBroker) close(context.Context) error {
	if b.stop != nil {
		b.stop()
	}
	b.wg.Wait()
	for _, consumer := range b.consumers {
		consumer.Close()
	}
	for _, producer := range b.producers {
		producer.Close()
	}
	b.client.Close()
	if failure := b.failure.Load(); failure != nil {
		return *failure
	}
	return nil
}
