//go:build !no_artemis

package artemis

import (
	"context"
	"errors"
	"time"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// Depth returns the message counts of a queue. The counts include dead letters that are being
// browsed or processed.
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

// sessionCounts returns how many unsettled messages this driver's consumer of a queue has
// dispatched to the shard, and how many it has buffered. consumed is false if there is no such
// consumer. The broker's counts cannot replace these, because the broker does not know whether a
// delivery has arrived.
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

// The broker counts a message as delivered while its delivery or acknowledgment is still on the
// network. Depth polls every pollInterval, for at most wireWait, until those frames have arrived.
// Messages that are unaccounted for after that belong to another consumer.
const (
	wireWait     = 100 * time.Millisecond
	pollInterval = 5 * time.Millisecond
)

// awaitDeliveries refreshes the counts n until this driver's consumer has received every message
// that the broker counts as delivered. before is the number of messages that had been dispatched to
// the shard when Depth was called. free is the number of delivered messages that Depth reports as
// ready: those buffered in the consumer, and those dispatched since that call.
func (b *Broker) awaitDeliveries(ctx context.Context, s *queueHandle, n [4]int64, before int64) (_ [4]int64, free int64, err error) {
	for until := time.Now().Add(wireWait); err == nil; n, err = b.counts(ctx, s) {
		dispatched, buffered, consumed := b.sessionCounts(s.address)
		if !consumed || n[2] <= dispatched+buffered || time.Now().After(until) || !driverutil.Sleep(ctx, pollInterval) {
			return n, buffered + max(0, dispatched-before), nil
		}
	}
	return n, 0, err
}

// barrierRequest returns a request that makes the broker finish the enqueues in progress, so that
// later counts include them. It reads the first message's timestamp, which has that side effect. It
// does not wait for enqueues that have not started.
func barrierRequest(queue string) request {
	return request{resource: onQueue(queue), attribute: "firstMessageTimestamp"}
}

// counts sends the requests in first, and then returns a queue's total, scheduled, delivering and
// dead-letter counts. It waits while a reader requeues dead letters, because the broker briefly
// counts those neither as delivered nor as ready.
func (b *Broker) counts(ctx context.Context, s *queueHandle, first ...request) (n [4]int64, err error) {
	unlock, err := b.requeuing.LockContext(ctx, s.deadletter)
	if err != nil {
		return n, err
	}
	defer unlock()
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
	return n, nil
}

// numbers sends the requests in first, ignoring their replies, and then the requests in all. It
// returns the replies to the latter as integers.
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

// flushRequest returns a request that makes the broker finish adding all confirmed messages to a
// queue. It removes messages with a filter that matches nothing, which has that side effect. The
// request scans the whole queue, so it is used only below maxFlushDepth. In larger queues a small
// error matters little, and barrierRequest covers nearly all messages.
func flushRequest(queue string) request {
	return request{resource: onQueue(queue), operation: "removeMessages", arguments: []any{matchNothing}}
}

// matchNothing is a filter that no message matches.
const matchNothing = "AMQDurable='NEITHER'"

const maxFlushDepth = 1000
