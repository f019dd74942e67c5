//go:build !no_artemis

package artemis

import (
	"context"
	"errors"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// Depth implements driver.Driver. The counts include dead letters that are being browsed or
// processed.
func (b *Broker) Depth(ctx context.Context, queue string, _ []int64) (driver.Depth, error) {
	s, err := b.queueHandle(queue)
	if err != nil {
		return driver.Depth{}, err
	}
	dispatched, _, _ := b.sessionCounts(s.address)
	b.closing.wait(ctx, s.address)
	n, err := b.flushedCounts(ctx, s)
	free := int64(0)
	if err == nil {
		n, free, err = b.awaitDeliveries(ctx, s, n, dispatched)
	}
	return driver.Depth{Ready: max(0, n[0]-n[1]-n[2]) + free, Delayed: n[1], Dead: n[3], Active: n[2], Unacked: max(0, n[2]-free)}, b.Wrap("failed to inspect queue "+s.address, err)
}

// sessionCounts returns the counts of the session that consumes a queue, if there is one. The
// broker cannot know whether a delivery has arrived.
func (b *Broker) sessionCounts(address string) (dispatched, buffered int64, consumed bool) {
	x := b.sessions.Get(address)
	if x == nil {
		return 0, 0, false
	}
	dispatched, buffered = x.counts()
	return dispatched, buffered, true
}

// flushedCounts returns a queue's counts once they include all confirmed messages.
func (b *Broker) flushedCounts(ctx context.Context, s *queueHandle) ([4]int64, error) {
	n, err := b.counts(ctx, s)
	if err != nil {
		return n, err
	}
	var first []request
	var counted []func()
	for queue, count := range map[string]int64{s.address: n[0], s.deadletter: n[3]} {
		if ok, done := b.uncounted.check(queue); ok && count < maxFlushDepth {
			first, counted = append(first, flushRequest(queue)), append(counted, done)
		}
	}
	if len(first) == 0 {
		return n, nil
	}
	b.uncounted.waitEnqueued(ctx)
	if n, err = b.counts(ctx, s, first...); err == nil {
		for _, done := range counted {
			done()
		}
	}
	return n, err
}

// The broker counts deliveries and acknowledgments that are still on the wire as delivered. They
// arrive within wireWait, unless they belong to another consumer.
const (
	wireWait     = 100 * time.Millisecond
	pollInterval = 5 * time.Millisecond
)

// awaitDeliveries refreshes the counts n until the session has received everything that the broker
// counts as delivered. free is the number of those messages that were not in flight when Depth was
// called: the ones buffered in the session, and the ones dispatched in excess of before.
func (b *Broker) awaitDeliveries(ctx context.Context, s *queueHandle, n [4]int64, before int64) (_ [4]int64, free int64, err error) {
	for until := time.Now().Add(wireWait); err == nil; n, err = b.counts(ctx, s) {
		dispatched, buffered, consumed := b.sessionCounts(s.address)
		if !consumed || n[2] <= dispatched+buffered || time.Now().After(until) || !driverutil.Sleep(ctx, pollInterval) {
			return n, buffered + max(0, dispatched-before), nil
		}
	}
	return n, 0, err
}

// barrierRequest returns a request that makes the broker finish the enqueues in progress, as it
// does before reading the first message's timestamp. It does not wait for enqueues that have not
// started.
func barrierRequest(queue string) request {
	return request{resource: onQueue(queue), attribute: "firstMessageTimestamp"}
}

// counts sends the requests in first, and then returns a queue's total, scheduled, delivering and
// dead-letter counts.
func (b *Broker) counts(ctx context.Context, s *queueHandle, first ...request) (n [4]int64, err error) {
	values, err := b.numbers(ctx, append(first, barrierRequest(s.address), barrierRequest(s.deadletter)),
		request{resource: onQueue(s.address), attribute: messageCount},
		request{resource: onQueue(s.address), attribute: scheduledCount},
		request{resource: onQueue(s.address), attribute: deliveringCount},
		request{resource: onQueue(s.deadletter), attribute: messageCount},
	)
	if err != nil {
		return n, err
	}
	copy(n[:], values)
	handled := b.settledStranded.count(s.address)
	n[0], n[2] = max(0, n[0]-handled), max(0, n[2]-handled)
	return n, err
}

// numbers sends first followed by all, and returns the numeric replies to all.
func (b *Broker) numbers(ctx context.Context, first []request, all ...request) ([]int64, error) {
	replies, err := b.call(ctx, append(first, all...)...)
	if err != nil {
		return nil, err
	}
	n := make([]int64, len(all))
	for i, a := range replies[len(first):] {
		var parseErr error
		n[i], parseErr = a.number()
		err = errors.Join(err, parseErr)
	}
	return n, err
}

// flushRequest returns a request that makes a queue process its confirmed messages, as it does
// before removing messages by filter. The filter matches nothing. The request scans the whole
// queue, so it is used only below maxFlushDepth. In larger queues a small error matters little, and
// barrierRequest covers nearly all messages.
func flushRequest(queue string) request {
	return request{resource: onQueue(queue), operation: "removeMessages", arguments: []any{"AMQDurable='NEITHER'"}}
}

const maxFlushDepth = 1000
