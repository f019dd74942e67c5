package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	// maxMessages is the maximum number of messages in a flow that has workers.
	maxMessages = 4 << 20
	// pollInterval is how often a flow checks its local counters.
	pollInterval = time.Millisecond
	// serverPollInterval is how often a flow queries the server. It is longer to limit the load on
	// the server.
	serverPollInterval = 10 * time.Millisecond
)

// flow sends numbered messages through a broker, round robin over its queues,
// and counts how often each is handled.
type flow struct {
	broker broker
	queues int
	size   int // payload size in bytes, at least 16
	// observers is the number of durable topic subscribers, each of which handles every message. If
	// it is 0, messages go to queues instead.
	observers int
	filter    string // observer filter; empty for none
	// publishBlocking, if set, makes publishFor call it from several goroutines.
	publishBlocking func(ctx context.Context, payload []byte) error
	publishers      int   // the number of those goroutines
	minMessages     int64 // publishBlocking is called until the flow has this many messages
	sent            int
	epoch           time.Time // origin of the timestamps in payloads

	calls   []atomic.Uint32 // handler calls per message; nil without workers
	handled atomic.Int64    // completed handler calls
}

func newFlow(b broker, queues, size int) *flow {
	return &flow{broker: b, queues: queues, size: size, publishers: smallWindow, epoch: time.Now()}
}

// call describes one handler invocation.
type call struct {
	message int
	nth     int           // 1 for the message's first call
	age     time.Duration // time since the publish
}

// work starts consuming. The end function chooses the outcome of each call.
func (f *flow) work(ctx context.Context, backoff func(queue int) time.Duration, end func(c call) outcome) error {
	f.calls = make([]atomic.Uint32, maxMessages)
	return f.broker.work(ctx, work{queues: f.queues, observers: f.observers, filter: f.filter, backoff: backoff, handle: func(payload []byte) outcome {
		now := time.Since(f.epoch)
		if f.filter != "" {
			payload = fromJSON(payload)
		}
		message := int(binary.LittleEndian.Uint64(payload))
		sent := time.Duration(binary.LittleEndian.Uint64(payload[8:]))
		v := end(call{message: message, nth: int(f.calls[message].Add(1)), age: now - sent})
		f.handled.Add(1)
		return v
	}})
}

// publish sends the next message to a queue.
func (f *flow) publish(ctx context.Context, queue int) error {
	if f.sent == maxMessages && f.calls != nil {
		return fmt.Errorf("more than %d messages in one measurement: raise maxMessages", maxMessages)
	}
	f.sent++
	return f.broker.publish(ctx, queue, f.payload(f.sent-1))
}

// payload returns the payload of the message with the given number.
func (f *flow) payload(message int) []byte {
	payload := make([]byte, f.size)
	binary.LittleEndian.PutUint64(payload, uint64(message))
	binary.LittleEndian.PutUint64(payload[8:], uint64(time.Since(f.epoch)))
	if f.filter != "" {
		payload = asJSON(payload)
	}
	return payload
}

// publishMany sends n messages as fast as the limit on unconfirmed publishes allows.
func (f *flow) publishMany(ctx context.Context, n int) error {
	for range n {
		if err := f.publish(ctx, f.sent%f.queues); err != nil {
			return err
		}
	}
	return f.broker.flush(ctx)
}

// fill adds n messages to a flow without workers and waits until the broker reports all of them.
func (f *flow) fill(ctx context.Context, n int) error {
	if err := f.publishMany(ctx, n); err != nil {
		return err
	}
	return awaitRemaining(ctx, f.broker, f.sent, 0)
}

// publishFor sends messages for duration d, as fast as the limit on unconfirmed publishes allows.
// It stops early at maxMessages.
func (f *flow) publishFor(ctx context.Context, d time.Duration) error {
	end := time.Now().Add(d)
	if f.publishBlocking != nil {
		return f.publishConcurrently(ctx, end)
	}
	for time.Now().Before(end) && f.sent < maxMessages {
		if err := f.publish(ctx, f.sent%f.queues); err != nil {
			return err
		}
	}
	return f.broker.flush(ctx)
}

// publishConcurrently calls publishBlocking from f.publishers goroutines until end.
func (f *flow) publishConcurrently(ctx context.Context, end time.Time) error {
	var sent atomic.Int64
	sent.Store(int64(f.sent))
	var callers errgroup.Group
	for range f.publishers {
		callers.Go(func() (err error) {
			for err == nil && (time.Now().Before(end) || sent.Load() < f.minMessages) && sent.Load() <= maxMessages-int64(f.publishers) {
				err = f.publishBlocking(ctx, f.payload(int(sent.Add(1)-1)))
			}
			return err
		})
	}
	err := callers.Wait()
	f.sent = int(sent.Load())
	return err
}

// publishPaced sends rate messages per second for duration d, round robin over the queues numbered
// first and higher. The messages are evenly spaced, or in a burst every millisecond at higher rates.
// It does not make up for bursts that a busy machine delays.
func (f *flow) publishPaced(ctx context.Context, first, rate int, d time.Duration) error {
	burst := max(1, rate/int(time.Second/time.Millisecond))
	tick := time.NewTicker(time.Second * time.Duration(burst) / time.Duration(rate))
	defer tick.Stop()
	for start := time.Now(); time.Since(start) < d; {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
		for range burst {
			if err := f.publish(ctx, first+f.sent%(f.queues-first)); err != nil {
				return err
			}
		}
	}
	return f.broker.flush(ctx)
}

// awaitHandled waits until the total number of handler calls reaches times for each message sent.
func (f *flow) awaitHandled(ctx context.Context, times int) error {
	want := int64(f.sent * times)
	err := poll(ctx, pollInterval, func() (bool, error) { return f.handled.Load() >= want, nil })
	if err != nil {
		return fmt.Errorf("%d of %d calls: %w", f.handled.Load(), want, err)
	}
	return nil
}

// awaitRemaining waits until the broker reports exactly the given numbers of unsettled messages and
// dead letters.
func awaitRemaining(ctx context.Context, b broker, unsettled, dead int) error {
	var u, d int64
	err := poll(ctx, serverPollInterval, func() (bool, error) {
		nowUnsettled, nowDead, err := b.remaining(ctx)
		if err != nil {
			return false, err // the error below reports the last known counts
		}
		u, d = nowUnsettled, nowDead
		return u == int64(unsettled) && d == int64(dead), nil
	})
	if err != nil {
		return fmt.Errorf("%d unsettled and %d dead, want %d and %d: %w", u, d, unsettled, dead, err)
	}
	return nil
}

// finish waits until all messages are handled and settled. It returns an error unless each was
// handled the given number of times.
func (f *flow) finish(ctx context.Context, times int) error {
	if err := f.awaitHandled(ctx, times); err != nil {
		return err
	}
	if err := awaitRemaining(ctx, f.broker, 0, 0); err != nil {
		return err
	}
	return f.check(0, times)
}

// check returns an error unless every message with a number of at least from was handled the given
// number of times.
func (f *flow) check(from, times int) error {
	for message := from; message < f.sent; message++ {
		if n := f.calls[message].Load(); n != uint32(times) {
			return fmt.Errorf("message %d of %d was handled %d times, not %d", message, f.sent, n, times)
		}
	}
	return nil
}

// poll calls yes at the given interval until it returns true or an error, or ctx is done.
func poll(ctx context.Context, every time.Duration, yes func() (bool, error)) error {
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		if ok, err := yes(); ok || err != nil {
			return err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}
