package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-stomp/stomp/v3"
	"golang.org/x/sync/semaphore"
)

// stompBroker uses Artemis over STOMP as its documentation recommends: persistent messages, a
// window of receipts, a subscription with credit per queue, and one acknowledgment per message. It
// does not support scenarios with failures.
type stompBroker struct {
	producer      *stompProducer
	worker        *stomp.Conn
	subscriptions []*stomp.Subscription
	depth         func() (int64, error) // number of messages in all of the broker's queues
	pending       *semaphore.Weighted
	receipts      atomic.Int64          // the last receipt id of publishConfirmed
	awaited       sync.Map              // the channel that a receipt closes, by its id
	inFlight      atomic.Int64          // received but not yet acknowledged
	failure       atomic.Pointer[error] // first asynchronous error
	wg            sync.WaitGroup
}

// connectSTOMP returns a connect function. The held function reports the broker's total queue
// depth.
func connectSTOMP(held func() (int64, error)) func(ctx context.Context, url string) (broker, error) {
	return func(ctx context.Context, at string) (broker, error) {
		b := &stompBroker{depth: held, pending: semaphore.NewWeighted(window)}
		var err error
		if b.producer, err = dialProducer(ctx, at, b.confirm, b.fail); err == nil {
			b.worker, err = dialSTOMP(at)
		}
		if err != nil {
			return nil, errors.Join(err, b.close(ctx))
		}
		return b, nil
	}
}

func dialSTOMP(at string) (*stomp.Conn, error) {
	u, err := url.Parse(at)
	if err != nil {
		return nil, err
	}
	password, _ := u.User.Password()
	return stomp.Dial("tcp", u.Host, stomp.ConnOpt.Login(u.User.Username(), password), stomp.ConnOpt.AcceptVersion(stomp.V12),
		stomp.ConnOpt.HeartBeat(time.Minute, time.Minute), stomp.ConnOpt.WriteChannelCapacity(window), stomp.ConnOpt.ReadChannelCapacity(window),
		stomp.ConnOpt.ReadBufferSize(stompBuffer), stomp.ConnOpt.WriteBufferSize(stompBuffer))
}

// stompBuffer is the socket buffer size in bytes.
const stompBuffer = 64 << 10

func (b *stompBroker) fail(err error) {
	if err != nil {
		b.failure.CompareAndSwap(nil, &err)
	}
}

func (b *stompBroker) work(_ context.Context, w work) error {
	if w.observers > 0 || w.backoff != nil {
		return errors.New("topics and failures are not measured on raw Artemis")
	}
	for queue := range w.queues {
		err := b.consume(queue, maxInFlight/w.queues, func(m *stomp.Message) {
			b.inFlight.Add(1)
			w.handle(m.Body)
			b.fail(b.worker.Ack(m))
			b.inFlight.Add(-1)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// credit is the number of bytes reserved for each message in Artemis's consumer window, which is
// its prefetch limit in bytes.
const credit = 2048

func (b *stompBroker) subscribe(_ context.Context, queue int, deliver func(directDelivery)) error {
	return b.consume(queue, rawStagePending, func(m *stomp.Message) {
		deliver(directDelivery{m.Body, func() error { return b.worker.Ack(m) }})
	})
}

func (b *stompBroker) consume(queue, prefetch int, handle func(*stomp.Message)) error {
	sub, err := b.worker.Subscribe("/queue/"+route(queue), stomp.AckClientIndividual, stomp.SubscribeOpt.Header("consumer-window-size", strconv.Itoa(prefetch*credit)))
	if err != nil {
		return err
	}
	b.subscriptions = append(b.subscriptions, sub)
	b.wg.Go(func() {
		for m := range sub.C {
			if m.Err != nil {
				b.fail(m.Err)
				return
			}
			handle(m)
		}
	})
	return nil
}

func (b *stompBroker) publish(ctx context.Context, queue int, payload []byte) error {
	if err := b.pending.Acquire(ctx, 1); err != nil {
		return err
	}
	b.producer.send("/queue/"+route(queue), windowReceipt, payload)
	return nil
}

// windowReceipt is the receipt id of the publishes that hold a slot of the window.
const windowReceipt = "sent"

func (b *stompBroker) publishConfirmed(ctx context.Context, queue int, payload []byte) error {
	receipt, confirmed := strconv.FormatInt(b.receipts.Add(1), 10), make(chan struct{})
	b.awaited.Store(receipt, confirmed)
	b.producer.send("/queue/"+route(queue), receipt, payload)
	select {
	case <-confirmed:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (b *stompBroker) confirm(receipt string) {
	if receipt == windowReceipt {
		b.pending.Release(1)
	} else if confirmed, ok := b.awaited.LoadAndDelete(receipt); ok {
		close(confirmed.(chan struct{}))
	}
}

func (b *stompBroker) flush(ctx context.Context) error {
	if err := b.pending.Acquire(ctx, window); err != nil {
		return err
	}
	b.pending.Release(window)
	if failure := b.failure.Load(); failure != nil {
		return *failure
	}
	return nil
}

func (b *stompBroker) remaining(context.Context) (unsettled, dead int64, err error) {
	held, err := b.depth()
	return held + b.inFlight.Load(), 0, err
}

func (b *stompBroker) redrive(context.Context) error {
	return errors.New("a redrive is not measured on raw Artemis")
}

func (b *stompBroker) close(context.Context) error {
	failure := b.failure.Load()
	var err error
	for _, sub := range b.subscriptions {
		err = errors.Join(err, sub.Unsubscribe())
	}
	if b.producer != nil {
		err = errors.Join(err, b.producer.close())
	}
	if b.worker != nil {
		err = errors.Join(err, b.worker.Disconnect())
	}
	b.wg.Wait()
	if failure != nil {
		err = errors.Join(err, fmt.Errorf("subscription or receipt failed: %w", *failure))
	}
	return err
}
