package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"golang.org/x/sync/semaphore"
)

// amqpBroker uses RabbitMQ as its documentation recommends: quorum queues, a window of publisher
// confirms, a channel and prefetch per consumer, and cumulative acknowledgments. It does not
// support scenarios with failures.
type amqpBroker struct {
	producer, worker *amqp.Connection
	publishing       *amqp.Channel
	confirms         chan amqp.Confirmation
	returns          chan amqp.Return
	pending          *semaphore.Weighted
	queues           int
	inFlight         atomic.Int64          // received but not yet acknowledged
	failure          atomic.Pointer[error] // first asynchronous error
	wg               sync.WaitGroup
}

func connectAMQP(ctx context.Context, url string) (broker, error) {
	b := &amqpBroker{pending: semaphore.NewWeighted(window)}
	if err := b.start(url); err != nil {
		return nil, errors.Join(err, b.close(ctx))
	}
	return b, nil
}

func (b *amqpBroker) start(url string) (err error) {
	if b.producer, err = amqp.Dial(url); err != nil {
		return err
	}
	if b.worker, err = amqp.Dial(url); err != nil {
		return err
	}
	if b.publishing, err = b.producer.Channel(); err != nil {
		return err
	}
	if err := b.publishing.Confirm(false); err != nil {
		return err
	}
	b.confirms = b.publishing.NotifyPublish(make(chan amqp.Confirmation, window))
	b.returns = b.publishing.NotifyReturn(make(chan amqp.Return, window))
	b.wg.Go(b.readConfirms)
	b.wg.Go(b.readReturns)
	return nil
}

func (b *amqpBroker) fail(err error) {
	if err != nil {
		b.failure.CompareAndSwap(nil, &err)
	}
}

// readConfirms releases one slot of b.pending per publisher confirm, which admits another publish.
func (b *amqpBroker) readConfirms() {
	for c := range b.confirms {
		if !c.Ack {
			b.fail(errRejected)
		}
		b.pending.Release(1)
	}
}

func (b *amqpBroker) readReturns() {
	for r := range b.returns {
		b.fail(fmt.Errorf("RabbitMQ returned a message: %s", r.ReplyText))
	}
}

func (b *amqpBroker) work(_ context.Context, w work) error {
	if w.observers > 0 || w.backoff != nil {
		return errors.New("topics and failures are not measured on raw RabbitMQ")
	}
	b.queues = w.queues
	for queue := range w.queues {
		deliveries, err := b.consume(route(queue), max(16, min(maxInFlight/w.queues, maxPrefetch)))
		if err != nil {
			return err
		}
		b.wg.Go(func() { b.handleAll(w, deliveries) })
	}
	return nil
}

func (b *amqpBroker) subscribe(_ context.Context, queue int, deliver func(directDelivery)) error {
	deliveries, err := b.consume(route(queue), rawStagePending)
	if err != nil {
		return err
	}
	b.queues = queue + 1
	b.wg.Go(func() {
		for d := range deliveries {
			deliver(directDelivery{d.Body, func() error { return d.Ack(false) }})
		}
	})
	return nil
}

func (b *amqpBroker) consume(queue string, prefetch int) (<-chan amqp.Delivery, error) {
	ch, err := b.worker.Channel()
	if err != nil {
		return nil, err
	}
	if _, err := ch.QueueDeclare(queue, true, false, false, false, amqp.Table{amqp.QueueTypeArg: amqp.QueueTypeQuorum}); err != nil {
		return nil, err
	}
	if err := ch.Qos(prefetch, 0, false); err != nil {
		return nil, err
	}
	return ch.Consume(queue, "", false, false, false, false, nil)
}

// ackDelay is how long the client collects handled messages for one acknowledgment.
const ackDelay = time.Millisecond

// handleAll handles deliveries until the channel is closed. Like the router, it acknowledges consecutive
// messages with one frame.
func (b *amqpBroker) handleAll(w work, deliveries <-chan amqp.Delivery) {
	var (
		last    amqp.Delivery
		handled int64
		due     <-chan time.Time // nil if all messages are acknowledged
	)
	for {
		select {
		case d, ok := <-deliveries:
			if !ok {
				return
			}
			b.inFlight.Add(1)
			w.handle(d.Body)
			last, handled = d, handled+1
			if due == nil {
				due = time.After(ackDelay)
			}
		case <-due:
			b.fail(last.Ack(true))
			b.inFlight.Add(-handled)
			handled, due = 0, nil
		}
	}
}

// maxPrefetch is the largest prefetch that a quorum queue supports.
const maxPrefetch = 2000

func (b *amqpBroker) publish(ctx context.Context, queue int, payload []byte) error {
	_, err := b.send(ctx, queue, payload)
	return err
}

func (b *amqpBroker) publishConfirmed(ctx context.Context, queue int, payload []byte) error {
	confirmation, err := b.send(ctx, queue, payload)
	if err != nil {
		return err
	}
	stored, err := confirmation.WaitContext(ctx)
	if err == nil && !stored {
		return errRejected
	}
	return err
}

var errRejected = errors.New("RabbitMQ rejected a message")

func (b *amqpBroker) send(ctx context.Context, queue int, payload []byte) (*amqp.DeferredConfirmation, error) {
	if err := b.pending.Acquire(ctx, 1); err != nil {
		return nil, err
	}
	return b.publishing.PublishWithDeferredConfirmWithContext(ctx, "", route(queue), true, false, amqp.Publishing{DeliveryMode: amqp.Persistent, Body: payload})
}

func (b *amqpBroker) flush(ctx context.Context) error {
	if err := b.pending.Acquire(ctx, window); err != nil {
		return err
	}
	b.pending.Release(window)
	if failure := b.failure.Load(); failure != nil {
		return *failure
	}
	return nil
}

func (b *amqpBroker) remaining(context.Context) (unsettled, dead int64, err error) {
	ch, err := b.worker.Channel()
	if err != nil {
		return 0, 0, err
	}
	unsettled = b.inFlight.Load()
	for queue := range b.queues {
		q, err := ch.QueueDeclarePassive(route(queue), true, false, false, false, nil)
		if err != nil {
			return 0, 0, err
		}
		unsettled += int64(q.Messages)
	}
	return unsettled, 0, ch.Close()
}

func (b *amqpBroker) redrive(context.Context) error {
	return errors.New("a redrive is not measured on raw RabbitMQ")
}

func (b *amqpBroker) close(context.Context) error {
	var err error
	for _, conn := range []*amqp.Connection{b.producer, b.worker} {
		if conn != nil {
			err = errors.Join(err, conn.Close())
		}
	}
	b.wg.Wait()
	if failure := b.failure.Load(); failure != nil {
		err = errors.Join(err, fmt.Errorf("RabbitMQ reported: %w", *failure))
	}
	return err
}
