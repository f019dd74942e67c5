//go:build !no_rabbitmq

package rabbitmq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// session is the consumer state for the lifetime of one channel. Only the session's goroutine uses
// the channel.
//
// A quorum queue puts a delivery that is in transit to a canceled consumer behind all other messages. The consumer of a
// FIFO queue is therefore canceled only while it has no credit. Otherwise it ends with its channel, which keeps the order.
type session struct {
	c    *consumeLoop
	ch   *amqp.Channel
	fifo bool

	consumers    []*consumer
	consumerSeq  int                // number of consumers started so far
	window       int                // the requested limit of unsettled messages
	maxUnsettled int                // the limit that applies until the deliveries of canceled consumers are settled
	incoming     chan amqp.Delivery // deliveries from all consumers
	canceled     chan string        // the tags of the consumers that the broker has canceled
	done         chan struct{}
	forwarders   sync.WaitGroup
	initialBatch int // number of initial messages to deliver as one batch, so that priorities apply

	highest           uint64              // the highest delivery tag received
	settled           map[uint64]struct{} // settled tags above lowest
	lowest            uint64              // all tags up to this one are settled
	canceledUpTo      uint64              // all tags up to this one belong to canceled consumers
	canceledUnsettled int                 // number of unsettled deliveries of canceled consumers
	rejected          bool                // a message was requeued since the last round trip to the broker

	// For a FIFO queue: the unsettled deliveries, and the tags of those waiting to be requeued.
	deliveries    map[uint64]driver.Delivery
	requeueBuffer []uint64

	mu          sync.Mutex
	closed      bool // no more deliveries can be settled
	settlements []settlement
	wake        chan struct{}
}

var _ driver.Session = (*session)(nil)

// consumer is an AMQP consumer with a fixed prefetch count.
type consumer struct {
	name       string
	prefetch   int
	deliveries <-chan amqp.Delivery
	done       chan struct{} // closed after its last delivery
}

// settlement is a pending acknowledgment or requeue.
type settlement struct {
	tag     uint64
	requeue bool
	done    func(written bool) // reports whether it was written to the channel
}

// maxCancelNotices exceeds the notices that arrive while a session ends. A further one would stall the connection for 5 s.
const maxCancelNotices = 4 * maxConsumers

// errCanceled ends a session when the broker cancels any of its consumers, even one that the session is canceling itself.
// That follows the deletion of the queue and, since RabbitMQ 4.3, a consumer timeout. The broker then requeues only the
// overdue deliveries without naming them, so the session closes its channel to requeue all.
var errCanceled = errors.New("the broker canceled a consumer")

func newSession(c *consumeLoop, ch *amqp.Channel, fifo bool) *session {
	return &session{
		c: c, ch: ch, fifo: fifo, incoming: make(chan amqp.Delivery, maxArrivalBatch), done: make(chan struct{}),
		settled: make(map[uint64]struct{}), deliveries: make(map[uint64]driver.Delivery), wake: make(chan struct{}, 1),
		canceled: ch.NotifyCancel(make(chan string, maxCancelNotices)),
	}
}

// Closed reports whether the session has ended, after which deliveries cannot be settled.
func (x *session) Closed() bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.closed
}

// Settle queues the acknowledgment of a delivery. If done is not nil, it is called once and reports
// whether the acknowledgment was written to the channel.
func (x *session) Settle(tag string, done func(written bool)) { x.settle(tag, false, done) }

// Requeue queues a request to return a delivery to its queue.
func (x *session) Requeue(tag string) { x.settle(tag, true, nil) }

func (x *session) settle(tag string, requeue bool, done func(written bool)) {
	n, err := strconv.ParseUint(tag, 10, 64)
	x.mu.Lock()
	gone := x.closed || err != nil
	if !gone {
		x.settlements = append(x.settlements, settlement{n, requeue, done})
	}
	x.mu.Unlock()
	if gone {
		if done != nil {
			done(false)
		}
		return
	}
	driverutil.Signal(x.wake)
}

// run consumes and settles until the channel closes or ctx ends. It returns nil if it has closed the
// channel to stop or replace the consumer of a FIFO queue.
func (x *session) run(ctx context.Context) error {
	closed := x.ch.NotifyClose(make(chan *amqp.Error, 1))
	for {
		if err := x.adjust(); err != nil {
			return closeReason(closed, err)
		}
		if x.shouldClose() {
			return x.requeueInOrder(ctx)
		}
		select {
		case d := <-x.incoming:
			x.deliver(d)
		case _, isOpen := <-x.canceled:
			if !isOpen {
				return closeReason(closed, amqp.ErrClosed)
			}
			return cmp.Or(x.shutdown(), errCanceled)
		case <-x.wake:
			if err := x.adjust(); err != nil { // adjust first, so that requeued messages are not redelivered immediately
				return closeReason(closed, err)
			}
			x.flush()
		case <-x.c.Changed():
		case reply := <-x.c.IdleChecks():
			err := x.adjust()
			x.flush()
			if err == nil && x.shouldClose() {
				err = x.requeueInOrder(ctx)
				reply <- err == nil && len(x.requeueBuffer) == 0 && !x.rejected
				return err
			}
			reply <- err == nil && len(x.consumers)+len(x.requeueBuffer) == 0 && !x.rejected
			if err != nil {
				return closeReason(closed, err)
			}
		case err := <-closed:
			return closeError(err)
		case <-ctx.Done():
			return x.shutdown()
		}
	}
}

// closeReason returns the reason the channel closed, or err if it is still open.
func closeReason(closed <-chan *amqp.Error, err error) error {
	select {
	case end := <-closed:
		return closeError(end)
	default:
		return err
	}
}

// shutdown flushes the pending settlements and closes the channel. It pauses first, because the
// queue ignores acknowledgments that arrive after their channel has closed.
func (x *session) shutdown() error {
	x.flush()
	if x.lowest+uint64(len(x.settled)) > 0 {
		driverutil.Sleep(context.Background(), ackFlushDelay)
	}
	return x.ch.Close()
}

const ackFlushDelay = 50 * time.Millisecond

// close ends the session. The broker requeues unsettled messages.
func (x *session) close() {
	if !x.ch.IsClosed() {
		if err := x.ch.Close(); err != nil {
			x.c.b.Log.Debug("failed to close channel", "error", err)
		}
	}
	close(x.done)
	x.forwarders.Wait()
	x.c.buffered.Store(0)
	x.mu.Lock()
	all := x.settlements
	x.closed, x.settlements = true, nil
	x.mu.Unlock()
	report(all, false)
}

// unsettled returns the number of unsettled deliveries.
func (x *session) unsettled() int { return int(x.highest-x.lowest) - len(x.settled) }

// adjust matches the consumers to the requested window. A consumer's prefetch count cannot change,
// so unless another consumer can supply the difference, the existing ones are canceled, and new ones start as the old
// deliveries are settled. The number of unsettled messages never exceeds the larger of the two windows.
func (x *session) adjust() error {
	if window := min(x.c.Window(), math.MaxUint16); window != x.window {
		if err := x.setWindow(window); err != nil {
			return err
		}
	}
	x.redeliverBuffered()
	if x.window > 0 && x.hasUnwantedFIFOConsumer() && x.canceledUnsettled == 0 && x.unsettled() >= x.consumers[0].prefetch {
		if err := x.cancelConsumers(); err != nil {
			return err
		}
	}
	if more := x.capacity(); more > 0 && x.shouldAddConsumer(more) {
		return x.startConsumer(more)
	}
	return nil
}

// hasUnwantedFIFOConsumer reports whether a FIFO queue prefetches more than its window, or less than half of it.
func (x *session) hasUnwantedFIFOConsumer() bool {
	return x.fifo && len(x.consumers) > 0 && (x.consumers[0].prefetch > x.window || 2*x.consumers[0].prefetch < x.window)
}

// setWindow adopts a new window and cancels the consumers that cannot be extended to it.
func (x *session) setWindow(window int) error {
	if !x.fifo && !x.canExtendTo(window) {
		if err := x.cancelConsumers(); err != nil {
			return err
		}
	}
	if x.window == 0 {
		x.flush() // buffers the requeues that were requested while consumption was stopped
	}
	x.window = window
	if x.canceledUnsettled == 0 || x.maxUnsettled < window {
		x.maxUnsettled = window
	}
	return nil
}

// canExtendTo reports whether an additional consumer can provide the window, so that deliveries need not stop.
func (x *session) canExtendTo(window int) bool {
	return window > x.window && len(x.consumers) < maxConsumers && !x.c.b.topology.traits.Get(x.c.handle.ledger).singleConsumer
}

// shouldAddConsumer reports whether the capacity for more messages justifies starting another
// consumer. It keeps the number of consumers low, and avoids a second one on a FIFO queue, where
// only one consumer receives messages.
func (x *session) shouldAddConsumer(more int) bool {
	if x.fifo {
		return len(x.consumers) == 0
	}
	return x.canceledUnsettled == 0 || len(x.consumers) < maxConsumers || more >= x.window/4
}

const maxConsumers = 16

// capacity returns how many more messages can be prefetched.
func (x *session) capacity() int {
	present := 0
	for _, t := range x.consumers {
		present += t.prefetch
	}
	return min(x.window, x.maxUnsettled-x.canceledUnsettled) - present
}

// startConsumer starts another consumer with the given prefetch count.
func (x *session) startConsumer(prefetch int) error {
	queue := x.c.handle.queue
	if err := x.ch.Qos(prefetch, 0, false); err != nil {
		return err
	}
	x.initialBatch = 0
	if x.c.wanted.Load().MaxPriority > 0 && len(x.consumers) == 0 {
		q, err := x.ch.QueueDeclarePassive(queue, true, false, false, false, nil)
		if err != nil {
			return err
		}
		x.initialBatch = min(q.Messages, prefetch)
	}
	x.consumerSeq++
	t := &consumer{name: fmt.Sprintf("waybill-%d", x.consumerSeq), prefetch: prefetch, done: make(chan struct{})}
	from, err := x.ch.Consume(queue, t.name, false, false, false, false, nil)
	if err != nil {
		return err
	}
	t.deliveries = from
	x.consumers = append(x.consumers, t)
	x.c.requeuePending = false
	x.c.hasLeader.Store(true)
	x.forwarders.Go(func() { x.forward(t) })
	return nil
}

// forward passes a consumer's deliveries to the session.
func (x *session) forward(t *consumer) {
	defer close(t.done)
	for d := range t.deliveries {
		select {
		case x.incoming <- d:
		case <-x.done:
			return
		}
	}
}

// cancelConsumers cancels all consumers and delivers the messages that arrive in the meantime.
// Their deliveries can still be settled on the channel.
func (x *session) cancelConsumers() error {
	var cancels sync.WaitGroup
	errs := make([]error, len(x.consumers))
	for i, t := range x.consumers {
		cancels.Go(func() { errs[i] = x.ch.Cancel(t.name, false) })
	}
	for _, t := range x.consumers {
		for done := false; !done; {
			select {
			case d := <-x.incoming:
				x.deliver(d)
			case <-t.done:
				done = true
			}
		}
	}
	for len(x.incoming) > 0 {
		x.deliver(<-x.incoming)
	}
	cancels.Wait()
	if len(x.consumers) > 0 { // the round trip proves that earlier requeues were processed
		x.consumers, x.rejected = nil, false
	}
	x.canceledUpTo, x.canceledUnsettled = x.highest, x.unsettled()
	return errors.Join(errs...)
}

// maxArrivalBatch limits the deliveries passed to the shard at once.
const maxArrivalBatch = 256

// deliver passes d to the shard, together with any deliveries already received. It buffers the deliveries of a stopped
// FIFO queue instead.
func (x *session) deliver(d amqp.Delivery) {
	if x.fifo && x.window == 0 {
		x.track(&d)
		x.requeueBuffer = append(x.requeueBuffer, d.DeliveryTag)
		x.c.buffered.Add(1)
		return
	}
	batch := make([]driver.Delivery, 0, 1+min(len(x.incoming), maxArrivalBatch))
	batch = append(batch, x.track(&d))
	if x.initialBatch > 1 {
		batch = x.collectInitialBatch(batch)
	}
	for len(batch) < maxArrivalBatch && len(x.incoming) > 0 {
		d := <-x.incoming
		batch = append(batch, x.track(&d))
	}
	if len(x.canceled) == 0 { // otherwise the session is about to end, and the batch may repeat its deliveries
		x.c.sink.Arrived(x, batch)
	}
}

func (x *session) track(d *amqp.Delivery) driver.Delivery {
	x.highest = max(x.highest, d.DeliveryTag)
	r := decode(d, x.c.handle.ledger)
	if x.fifo {
		x.deliveries[d.DeliveryTag] = r
	}
	return r
}

// collectInitialBatch waits briefly for the first messages of a priority queue, so that the shard
// can sort them by priority.
func (x *session) collectInitialBatch(batch []driver.Delivery) []driver.Delivery {
	t := time.NewTimer(initialBatchWait)
	defer t.Stop()
	for want := x.initialBatch; len(batch) < want; {
		select {
		case d := <-x.incoming:
			batch = append(batch, x.track(&d))
		case <-t.C:
			want = 0
		}
	}
	x.initialBatch = 0
	return batch
}

const initialBatchWait = 500 * time.Millisecond

// flush sends the pending settlements.
func (x *session) flush() {
	x.mu.Lock()
	all := x.settlements
	x.settlements = nil
	x.mu.Unlock()
	if len(all) == 0 {
		return
	}
	err := x.settleAll(x.bufferRequeues(all))
	report(all, err == nil)
}

// bufferRequeues holds the requeues of a paused FIFO queue for requeueInOrder, because a quorum queue
// puts a rejected message behind all others. It returns the settlements to send now.
func (x *session) bufferRequeues(all []settlement) []settlement {
	if !x.fifo || x.window > 0 && x.c.Window() > 0 { // the window may have closed since the last adjustment
		return all
	}
	now := make([]settlement, 0, len(all))
	for _, s := range all {
		if s.requeue {
			x.requeueBuffer = append(x.requeueBuffer, s.tag)
		} else {
			now = append(now, s)
		}
	}
	x.c.buffered.Store(int64(len(x.requeueBuffer)))
	return now
}

// shouldClose reports whether a FIFO queue has messages to requeue or a consumer to end, and no delivery to settle.
func (x *session) shouldClose() bool {
	return len(x.requeueBuffer) == x.unsettled() && (len(x.requeueBuffer) > 0 || x.hasUnwantedFIFOConsumer())
}

// requeueInOrder closes the channel, which returns its deliveries to the head of the queue. It waits until
// the broker counts them, so that the next consumer cannot receive later messages first. The number of deliveries in
// transit is unknown, but the broker requeues them when it removes their consumer.
func (x *session) requeueInOrder(ctx context.Context) error {
	queue := x.c.handle.queue
	before, err := x.ch.QueueDeclarePassive(queue, true, false, false, false, nil)
	if err := errors.Join(err, x.shutdown()); err != nil {
		return err
	}
	isCounted, err := x.c.b.prober.await(ctx, queue, maxDLQRequeuePolls, func(q amqp.Queue) bool {
		if len(x.consumers) > 0 {
			return q.Consumers < max(1, before.Consumers)
		}
		return q.Messages >= before.Messages+len(x.requeueBuffer)
	})
	x.rejected = !isCounted
	return err
}

// redeliverBuffered passes the messages that were waiting to be requeued to the shard again, once
// the prefetch window is nonzero.
func (x *session) redeliverBuffered() {
	if x.window == 0 || len(x.requeueBuffer) == 0 {
		return
	}
	slices.Sort(x.requeueBuffer)
	again := make([]driver.Delivery, len(x.requeueBuffer))
	for i, tag := range x.requeueBuffer {
		again[i] = x.deliveries[tag]
	}
	x.requeueBuffer = nil
	x.c.buffered.Store(0)
	x.c.sink.Arrived(x, again)
}

// settleAll sends settlements to the broker. It combines all acknowledgments before the oldest
// unsettled delivery into one, because a quorum queue replicates each as a separate command.
func (x *session) settleAll(all []settlement) error {
	var single []uint64
	var errs []error
	for _, s := range all {
		if s.requeue {
			x.rejected = true
			errs = append(errs, x.ch.Nack(s.tag, false, true)) // RabbitMQ 4.3 counts basic.reject as a failed delivery
		} else {
			single = append(single, s.tag)
		}
		delete(x.deliveries, s.tag)
		x.settled[s.tag] = struct{}{}
		if s.tag <= x.canceledUpTo {
			x.canceledUnsettled--
		}
	}
	for {
		if _, is := x.settled[x.lowest+1]; !is {
			break
		}
		x.lowest++
		delete(x.settled, x.lowest)
	}
	slices.Sort(single)
	n, found := slices.BinarySearch(single, x.lowest)
	if found {
		n++
	}
	if n > 0 {
		errs = append(errs, x.ch.Ack(single[n-1], true))
	}
	for _, tag := range single[n:] {
		errs = append(errs, x.ch.Ack(tag, false))
	}
	return errors.Join(errs...)
}

func report(all []settlement, written bool) {
	for _, s := range all {
		if s.done != nil {
			s.done(written)
		}
	}
}
