//go:build !no_artemis

package artemis

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/go-stomp/stomp/v3/frame"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// withID returns a selector for the message with the given ID. The prefix is needed because the
// header name contains hyphens.
func withID(id protocol.MessageID) string {
	return "hyphenated_props:" + protocol.HeaderMessageID + "='" + id.String() + "'"
}

var noID protocol.MessageID

// BrowseDeadLetters returns the oldest dead letters. It consumes them without acknowledging and
// requeues them in order.
func (b *Broker) BrowseDeadLetters(ctx context.Context, queue string, limit int, id protocol.MessageID) (messages []driver.StoredMessage, err error) {
	err = b.readDeadLetters(ctx, queue, id, func(r *deadLetterReader) (err error) {
		messages, err = driverutil.Browse(ctx, r, queue, r.s.deadletter, limit, id)
		return err
	})
	return messages, err
}

// ApplyDeadLetterOp redrives or discards dead letters.
func (b *Broker) ApplyDeadLetterOp(ctx context.Context, queue string, a driver.AdminOp) (total int64, err error) {
	if !a.Redrive {
		if n, err := b.discard(ctx, queue, a.ID); n > 0 || err != nil || a.ID == noID {
			return n, err
		}
	}
	err = b.readDeadLetters(ctx, queue, a.ID, func(r *deadLetterReader) (err error) {
		total, err = driverutil.ApplyOp(ctx, r, a)
		return err
	})
	return total, err
}

// discard removes the dead letter with the given ID, or all of them, with a management request.
func (b *Broker) discard(ctx context.Context, queue string, id protocol.MessageID) (int64, error) {
	s, err := b.queueHandle(queue)
	if err != nil {
		return 0, err
	}
	selector := ""
	if id != noID {
		selector = withID(id)
	}
	defer b.browsing.Lock(s.deadletter)()
	count, err := b.countDeadLetters(ctx, s, selector)
	if err != nil || count == 0 {
		return 0, err
	}
	replies, err := b.call(ctx, request{resource: onQueue(s.deadletter), operation: "removeMessages", arguments: []any{selector}})
	if err != nil {
		return 0, err
	}
	n, err := replies[0].number()
	return n, b.Wrap("failed to discard dead letters in "+s.deadletter, err)
}

// countDeadLetters returns the number of dead letters that match selector, or 0 if the dead-letter
// queue does not exist.
func (b *Broker) countDeadLetters(ctx context.Context, s *queueHandle, selector string) (int64, error) {
	replies, err := b.call(ctx,
		barrierRequest(s.deadletter),
		request{resource: onQueue(s.deadletter), attribute: messageCount},
		request{resource: onQueue(s.deadletter), operation: "countMessages", arguments: []any{selector}},
	)
	if err != nil {
		return 0, err
	}
	n, err := replies[1].number()
	if err == nil && n > 0 {
		n, err = replies[2].number()
	}
	return n, b.Wrap("failed to count dead letters in "+s.deadletter, err)
}

// readDeadLetters calls f with a reader on a dedicated connection and requeues the dead letters
// that f does not settle. If id belongs to a message written by Waybill, only that message is read.
func (b *Broker) readDeadLetters(ctx context.Context, queue string, id protocol.MessageID, f func(r *deadLetterReader) error) error {
	s, err := b.queueHandle(queue)
	if err != nil {
		return err
	}
	defer b.browsing.Lock(s.deadletter)()
	selector := ""
	if id != noID {
		selector = withID(id)
	}
	count, err := b.countDeadLetters(ctx, s, selector)
	if err == nil && count == 0 && id != noID { // a message written by another program has no ID header to select on
		selector = ""
		count, err = b.countDeadLetters(ctx, s, selector)
	}
	if err != nil || count == 0 {
		return err
	}
	conn, err := b.dial(ctx, "letters")
	if err != nil {
		return b.Wrap("failed to read dead letters in "+s.deadletter, err)
	}
	defer conn.close()
	r := &deadLetterReader{b: b, s: s, conn: conn, selector: selector, remaining: count, arrived: make(chan deadLetter, readBufferSize), sizes: make(map[string]int64)}
	conn.send(r.subscription(minWindowBytes), nil)
	err = f(r)
	return errors.Join(err, r.close(ctx))
}

// readBufferSize exceeds the number of messages in a consumer window.
const readBufferSize = 1 << 16

// deadLetterReader reads the dead letters that existed when it was created.
type deadLetterReader struct {
	b         *Broker
	s         *queueHandle
	conn      *connection
	selector  string
	arrived   chan deadLetter
	subs      []string
	remaining int64 // dead letters not yet read
	credit    int64
	size      int64            // unsettled bytes
	sizes     map[string]int64 // size of each unsettled dead letter, by tag
}

// deadLetter is a delivery and the number of bytes that it occupies in the consumer window.
type deadLetter struct {
	driver.Delivery
	size int64
}

// subscription returns a SUBSCRIBE frame that extends the window by bytes.
func (r *deadLetterReader) subscription(bytes int64) *frame.Frame {
	id := r.conn.nextID()
	r.subs = append(r.subs, id)
	r.credit += bytes
	r.conn.setHandler(id, func(f *frame.Frame) {
		select {
		case r.arrived <- deadLetter{decode(f), sizeOf(f)}:
		case <-r.conn.done:
		}
	})
	f := frame.New(frame.SUBSCRIBE, frame.Id, id, frame.Destination, r.s.dead, "subscription-type", anycast,
		frame.Ack, "client-individual", "consumer-window-size", strconv.FormatInt(bytes, 10), headerTimestamp, time.Now().UTC().Format(driverutil.TimeLayout))
	if r.selector != "" {
		f.Header.Add("selector", r.selector)
	}
	return f
}

// deliveryWait exceeds the time a responsive broker needs to send a queued message.
const deliveryWait = 2 * time.Second

// Next returns the next dead letter, or nil at the end. It adds a subscription when the consumer
// window is nearly full.
func (r *deadLetterReader) Next(ctx context.Context) (*driver.Delivery, error) {
	if r.remaining == 0 {
		return nil, nil //nolint:nilnil // nil marks the end
	}
	if r.size*10 >= r.credit*9 {
		r.conn.send(r.subscription(r.credit), nil)
	}
	d, received, err := driverutil.ReceiveExpected(ctx, r.arrived, deliveryWait, r.confirmDrained)
	if !received {
		return nil, r.b.Wrap("failed to read dead letters in "+r.s.deadletter, err)
	}
	r.remaining--
	r.size += d.size
	r.sizes[d.Tag] = d.size
	return &d.Delivery, nil
}

// confirmDrained subscribes once more and waits for the receipt. The receipt arrives after every
// delivery that the broker has already sent.
func (r *deadLetterReader) confirmDrained(ctx context.Context) (bool, error) {
	return true, r.conn.do(ctx, r.subscription(minWindowBytes))
}

// close unsubscribes and waits until the broker has requeued the unsettled dead letters.
func (r *deadLetterReader) close(ctx context.Context) error {
	var errs []error
	for _, id := range r.subs {
		r.conn.setHandler(id, nil)
	}
	for len(r.arrived) > 0 { // unblock the reading goroutine
		<-r.arrived
	}
	for _, id := range slices.Backward(r.subs) { // reverse order puts the oldest messages first again
		errs = append(errs, r.conn.do(ctx, frame.New(frame.UNSUBSCRIBE, frame.Id, id)))
	}
	return r.b.Wrap("failed to requeue dead letters in "+r.s.deadletter, errors.Join(errs...))
}

// Redrive writes messages to the main queue, which it recreates if necessary, and waits for the
// broker to confirm them.
func (r *deadLetterReader) Redrive(ctx context.Context, all []*driver.Outgoing) error {
	if err := r.s.restore(ctx); err != nil {
		return err
	}
	results := make(chan error, len(all))
	for _, w := range all {
		w.Target = r.s
		f, err := encode(r.b, w)
		if err != nil {
			return err
		}
		r.conn.send(f, func(err error) {
			r.b.uncounted.confirm(r.s.address)
			results <- err
		})
	}
	return r.b.Wrap("failed to redrive dead letters of "+r.s.address+" (they remain in the dead-letter queue)", driverutil.AwaitConfirms(ctx, len(all), results))
}

// Settle acknowledges dead letters, which removes them. If an acknowledgment is lost, the dead
// letter stays in the queue.
func (r *deadLetterReader) Settle(all []*driver.Delivery) error {
	for _, d := range all {
		r.size -= r.sizes[d.Tag]
		delete(r.sizes, d.Tag)
		r.conn.send(frame.New(frame.ACK, frame.Id, d.Tag), nil)
	}
	return nil
}

// restore recreates the queue if it was deleted.
func (s *queueHandle) restore(ctx context.Context) error {
	replies, err := s.b.call(ctx, request{resource: onQueue(s.address), attribute: addressAttribute})
	if err != nil {
		return err
	}
	if isNotFound(replies[0].err) {
		return s.Declare(ctx, driver.QueueSpec{}, "")
	}
	var at string
	return s.b.Wrap("failed to inspect queue "+s.address, errors.Join(replies[0].err, json.Unmarshal(replies[0].value, &at)))
}
