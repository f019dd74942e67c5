//go:build !no_artemis

package artemis

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/go-stomp/stomp/v3/frame"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// Artemis limits a subscription's unsettled deliveries in bytes, not messages. A session therefore
// starts with an estimate and adds subscriptions if that was too low. Excess messages wait
// unsettled in the session. A FIFO queue has a single subscription, because the broker delivers it
// to only one.
const (
	estimatedMessageBytes = 2 << 10
	minWindowBytes        = 64 << 10
	maxWindowBytes        = 1 << 20 // limit of the initial estimate
	fifoWindowBytes       = 8 << 20
)

// session is the lifetime of a queue's subscriptions on one connection. Nothing is settled after it
// ends, because acknowledging a requeued message would close the connection.
type session struct {
	c    *consumer
	conn *connection
	fifo bool
	idle chan struct{} // closed when the prefetch window is zero and no message is in flight

	skipped skipRules      // constant
	renew   chan skipRules // receives the rules for the next session, which ends this one

	background sync.WaitGroup // done once the broker has requeued the unsettled messages

	mu            sync.Mutex
	closed        bool
	subs          []string
	window        int
	credit        int64                    // total window of all subscriptions, in bytes
	size          int64                    // unsettled bytes
	deliveries    map[string]*heldDelivery // by broker message number
	requeueBuffer []string                 // tags of the deliveries held back until the shard can accept messages
	dispatching   int                      // number of deliveries being passed to the shard
	batch         []driver.Delivery        // deliveries waiting to be dispatched together
	initialBatch  int                      // minimum size of the first batch
	lastSeq       uint64
	wake          chan struct{}

	screen   screen
	expected map[string]*heldDelivery // the previous session's deliveries that have not been redelivered
}

// heldDelivery is an unsettled delivery.
type heldDelivery struct {
	delivery driver.Delivery
	size     int64
	seq      uint64 // arrival order
}

var (
	_ driver.Session            = (*session)(nil)
	_ driverutil.SessionControl = (*session)(nil)
)

func newSession(c *consumer, conn *connection, fifo bool) *session {
	return &session{
		c: c, conn: conn, fifo: fifo, idle: make(chan struct{}), deliveries: make(map[string]*heldDelivery), wake: make(chan struct{}, 1),
		screen: screen{wake: make(chan struct{}, 1)}, skipped: c.skipped, renew: make(chan skipRules, 1),
	}
}

// run blocks until the session ends. It returns nil if the session ended because the prefetch
// window was zero and no message was in flight.
func (x *session) run(ctx context.Context) error {
	batchTimer := time.NewTimer(initialBatchWait)
	defer batchTimer.Stop()
	for {
		select {
		case <-batchTimer.C:
			x.mu.Lock()
			x.initialBatch = 0
			x.dispatchAndUnlock(x.takeBatchLocked())
		case <-x.conn.done:
			return x.conn.ended()
		case <-x.idle:
			return nil
		case x.c.skipped = <-x.renew:
			return errNewSkipRule
		case <-x.wake:
			driverutil.Sleep(ctx, requeueDelay)
			x.SetPrefetch(x.c.Window())
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// requeueDelay is the pause before a requeued message is dispatched again.
const requeueDelay = 20 * time.Millisecond

// initialBatchWait limits the wait for the first messages of a priority queue, which are dispatched
// together so that the shard can sort them.
const initialBatchWait = 500 * time.Millisecond

// enqueueLocked adds a delivery to the next batch, or to the requeue buffer if the prefetch window
// is zero. x.mu must be held.
func (x *session) enqueueLocked(d driver.Delivery) {
	if x.window == 0 {
		x.requeueBuffer = append(x.requeueBuffer, d.Tag)
		return
	}
	x.batch = append(x.batch, d)
}

// takeBatchLocked removes and returns the batch. It returns nil while the initial batch is
// incomplete or a FIFO queue is waiting for earlier deliveries. x.mu must be held.
func (x *session) takeBatchLocked() []driver.Delivery {
	if len(x.batch) < x.initialBatch || x.fifo && len(x.expected) > 0 {
		return nil
	}
	all := x.batch
	x.initialBatch, x.batch = 0, nil
	if x.fifo && len(all) > 1 {
		slices.SortFunc(all, func(a, b driver.Delivery) int {
			return bySeq(x.deliveries[messageNumber(a.Tag)], x.deliveries[messageNumber(b.Tag)])
		})
	}
	return all
}

// SetTopic does nothing, because an Artemis divert routes the topic's messages into the queue
// itself.
func (x *session) SetTopic(string) {}

// SetPrefetch sets the number of unsettled deliveries to aim for. If that is nonzero, it also
// dispatches the buffered deliveries to the shard.
func (x *session) SetPrefetch(window int) {
	x.mu.Lock()
	x.window = window
	if !x.closed {
		tags := x.requeueBuffer
		for _, d := range x.batch {
			tags = append(tags, d.Tag)
		}
		x.requeueBuffer, x.batch = nil, nil
		for _, tag := range tags {
			x.enqueueLocked(x.deliveries[messageNumber(tag)].delivery)
		}
	}
	x.adjust()
	x.dispatchAndUnlock(x.takeBatchLocked())
}

// dispatchAndUnlock releases x.mu, which must be held, and passes deliveries to the router through
// sink.Arrived.
func (x *session) dispatchAndUnlock(all []driver.Delivery) {
	x.dispatching += len(all)
	x.mu.Unlock()
	if len(all) == 0 {
		return
	}
	x.c.sink.Arrived(x, all)
	x.mu.Lock()
	defer x.mu.Unlock()
	x.dispatching -= len(all)
}

// counts returns the number of unsettled messages that were dispatched to the shard and the number
// buffered in the session.
func (x *session) counts() (dispatched, buffered int64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.closed {
		return 0, 0
	}
	buffered = int64(len(x.requeueBuffer) + len(x.batch))
	return int64(len(x.deliveries)-x.dispatching) - buffered, buffered + int64(len(x.screen.waiting))
}

// adjust adds a subscription if more messages are needed, or ends an idle session. x.mu must be
// held.
func (x *session) adjust() {
	switch {
	case x.closed:
	case x.window == 0:
		if len(x.deliveries) == len(x.requeueBuffer) {
			x.closeLocked()
			close(x.idle)
		}
	case x.credit == 0 && x.fifo:
		x.subscribe(fifoWindowBytes)
	case x.credit == 0:
		x.subscribe(min(max(int64(x.window)*estimatedMessageBytes, minWindowBytes), maxWindowBytes))
	case !x.fifo && len(x.deliveries) < x.window && x.size*10 >= x.credit*9:
		x.subscribe(max(x.credit, int64(x.window-len(x.deliveries))*x.size/int64(len(x.deliveries))))
	}
}

func (x *session) subscribe(bytes int64) {
	id := x.conn.nextID()
	x.subs = append(x.subs, id)
	x.credit += bytes
	x.conn.setHandler(id, x.deliver)
	f := frame.New(frame.SUBSCRIBE, frame.Id, id, frame.Destination, x.c.handle.queue, "subscription-type", anycast,
		frame.Ack, "client-individual", "consumer-window-size", strconv.FormatInt(bytes, 10), headerTimestamp, meshtime.Now().Format(driverutil.TimeLayout))
	if len(x.skipped) > 0 {
		f.Header.Add("selector", x.skipped.selector())
	}
	x.conn.send(f, nil)
}

// closeLocked unsubscribes, which requeues the unsettled messages. x.mu must be held.
func (x *session) closeLocked() {
	x.closed = true
	for _, id := range slices.Backward(x.subs) { // reverse order puts the oldest messages first again
		x.conn.setHandler(id, nil)
		x.background.Add(1)
		left := x.c.shard.b.closing.begin(x.c.handle.address)
		x.conn.send(frame.New(frame.UNSUBSCRIBE, frame.Id, id), func(error) {
			left()
			x.background.Done()
		})
	}
}

// close ends the session if it is still open.
func (x *session) close() {
	x.mu.Lock()
	defer x.mu.Unlock()
	if !x.closed {
		x.closeLocked()
	}
}

// deliver handles a MESSAGE frame.
func (x *session) deliver(f *frame.Frame) {
	a := arrival{held: &heldDelivery{delivery: decode(f), size: sizeOf(f)}, frame: f}
	if !a.held.delivery.Own { // the checksum of Waybill's own message proves that its body is unchanged
		a.reason, a.needsType = inspectFrame(f)
	}
	x.mu.Lock()
	if x.closed || x.screen.hold(a) {
		x.mu.Unlock()
		return
	}
	x.acceptLocked(a.held)
	x.adjust()
	x.dispatchAndUnlock(x.takeBatchLocked())
}

// acceptLocked makes a delivery ready for the shard. x.mu must be held.
func (x *session) acceptLocked(h *heldDelivery) {
	delete(x.screen.kept, messageNumber(h.delivery.Tag)) // an audit may have missed a slow frame
	x.trackLocked(h)
	x.enqueueLocked(h.delivery)
}

// trackLocked holds a delivery until it is settled. A redelivery replaces the earlier delivery of
// the same message, which the broker has requeued. x.mu must be held.
func (x *session) trackLocked(h *heldDelivery) {
	number := messageNumber(h.delivery.Tag)
	if before := x.deliveries[number]; before != nil {
		x.size -= before.size
		x.requeueBuffer = slices.DeleteFunc(x.requeueBuffer, func(tag string) bool { return tag == before.delivery.Tag })
	}
	x.lastSeq++
	h.seq = x.lastSeq
	if before := x.expected[number]; before != nil {
		h.seq = before.seq
		delete(x.expected, number)
	}
	x.deliveries[number] = h
	x.size += h.size
}

// lookupLocked returns the held delivery with the given tag, or nil. x.mu must be held.
func (x *session) lookupLocked(tag string) *heldDelivery {
	if h := x.deliveries[messageNumber(tag)]; h != nil && h.delivery.Tag == tag {
		return h
	}
	return nil
}

// sizeOf estimates the bytes that a message uses of the consumer window.
func sizeOf(f *frame.Frame) int64 {
	n := len(f.Body) + len(f.Command) + 2
	for i := range f.Header.Len() {
		name, value := f.Header.GetAt(i)
		n += len(name) + len(value) + 2
	}
	return int64(n)
}

// Closed reports whether the session or its connection has ended, after which deliveries cannot be
// settled.
func (x *session) Closed() bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.closed || x.conn.ended() != nil
}

// Settle acknowledges a delivery. If done is not nil, it is called with false if the session has
// ended or does not hold the delivery.
func (x *session) Settle(tag string, done func(taken bool)) {
	x.mu.Lock()
	h := x.lookupLocked(tag)
	taken := h != nil && !x.closed && x.conn.ended() == nil
	if taken {
		delete(x.deliveries, messageNumber(tag))
		x.size -= h.size
		x.conn.send(ackFrame(tag), nil)
		x.adjust()
	}
	x.mu.Unlock()
	if done != nil {
		done(taken)
	}
}

// Requeue makes a delivery available again. Artemis cannot requeue a single message, so the message
// is buffered until the shard can accept it or the session ends.
func (x *session) Requeue(tag string) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.lookupLocked(tag) == nil {
		return
	}
	x.requeueBuffer = append(x.requeueBuffer, tag)
	x.adjust()
	driverutil.Signal(x.wake)
}
