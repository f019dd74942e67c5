//go:build !no_artemis

package artemis

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/go-stomp/stomp/v3/frame"

	"github.com/waybill-mq/waybill/internal/meshtime"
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

// requeueWait limits the wait for the broker to requeue the dead letters of a closed consumer.
const requeueWait = time.Second

// countDeadLetters returns the number of dead letters that match selector, or 0 if the dead-letter
// queue does not exist.
//
// The broker's message count omits messages while it requeues them, for example for another router. Its
// totals of added and removed messages are not affected, so a lower count is read again.
func (b *Broker) countDeadLetters(ctx context.Context, s *queueHandle, selector string) (int64, error) {
	queue := onQueue(s.deadletter)
	requests := []request{
		{resource: queue, attribute: "messagesAdded"}, {resource: queue, attribute: "messagesAcknowledged"},
		{resource: queue, attribute: "messagesExpired"}, {resource: queue, attribute: "messagesKilled"},
		{resource: queue, attribute: messageCount},
	}
	for until := time.Now().Add(requeueWait); ; {
		n, err := b.numbers(ctx, []request{barrierRequest(s.deadletter)}, requests...)
		if err != nil {
			return 0, b.Wrap("failed to count dead letters in "+s.deadletter, err)
		}
		expected, count := n[0]-n[1]-n[2]-n[3], n[4]
		if count < expected && time.Now().Before(until) {
			driverutil.Sleep(ctx, pollInterval)
			continue
		}
		if count == 0 || selector == "" {
			return count, nil
		}
		if n, err = b.numbers(ctx, nil, request{resource: queue, operation: "countMessages", arguments: []any{selector}}); err != nil {
			return 0, b.Wrap("failed to count dead letters in "+s.deadletter, err)
		}
		return n[0], nil
	}
}

// readBufferSize exceeds the number of messages in a consumer window.
const readBufferSize = 1 << 16

// deadLetterReader reads dead letters on a dedicated connection.
type deadLetterReader struct {
	b         *Broker
	s         *queueHandle
	conn      *connection // nil until the first read
	selector  string
	arrived   chan deadLetter
	subs      []string
	remaining int64 // dead letters not yet read
	credit    int64
	size      int64             // unsettled bytes
	sizes     map[string]int64  // size of each unsettled dead letter, by tag
	types     map[string]string // the last result of bodyTypes
}

// openDeadLetters returns a reader of a queue's dead letters. If id belongs to a message written by
// Waybill, only that message is read.
func (b *Broker) openDeadLetters(queue string, id protocol.MessageID) (driverutil.DeadLetterReader, error) {
	s, err := b.queueHandle(queue)
	if err != nil {
		return nil, err
	}
	r := &deadLetterReader{b: b, s: s, sizes: make(map[string]int64)}
	if id != noID {
		r.selector = withID(id)
	}
	return r, nil
}

// Name returns the name of the dead-letter queue.
func (r *deadLetterReader) Name() string { return r.s.deadletter }

// Unread returns the number of dead letters that the reader has not read. It includes those that
// another consumer holds.
func (r *deadLetterReader) Unread(ctx context.Context) (int64, error) {
	n, err := r.b.countDeadLetters(ctx, r.s, r.selector)
	if err == nil && n == 0 && r.selector != "" { // a message written by another program has no ID header to select on
		r.selector = ""
		return r.Unread(ctx)
	}
	r.remaining = n - int64(len(r.sizes))
	if err == nil && r.conn != nil {
		err = r.conn.ended()
	}
	if err == nil && r.remaining < 0 {
		err = errRemoved
	}
	return r.remaining, r.b.Wrap("failed to count dead letters in "+r.s.deadletter, err)
}

var (
	errRemoved  = errors.New("another program has removed dead letters during the read")
	errWithheld = errors.New("the broker does not deliver all of them, because another consumer holds them or the address exceeds max-read-page-bytes; retry, or raise that limit")
)

// connect opens the reader's connection, once.
func (r *deadLetterReader) connect(ctx context.Context) (err error) {
	if r.conn == nil {
		r.arrived = make(chan deadLetter, readBufferSize)
		r.conn, err = r.b.dial(ctx, "letters")
	}
	return r.b.Wrap("failed to open "+r.s.deadletter, err)
}

// deadLetter is a delivery and its frame.
type deadLetter struct {
	driver.Delivery
	frame *frame.Frame
}

// subscription returns a SUBSCRIBE frame that extends the window by bytes.
func (r *deadLetterReader) subscription(bytes int64) *frame.Frame {
	id := r.conn.nextID()
	r.subs = append(r.subs, id)
	r.credit += bytes
	r.conn.setHandler(id, func(f *frame.Frame) {
		select {
		case r.arrived <- deadLetter{decode(f), f}:
		case <-r.conn.done:
		}
	})
	f := frame.New(frame.SUBSCRIBE, frame.Id, id, frame.Destination, r.s.dead, "subscription-type", anycast,
		frame.Ack, "client-individual", "consumer-window-size", strconv.FormatInt(bytes, 10), headerTimestamp, meshtime.Now().Format(driverutil.TimeLayout))
	if r.selector != "" {
		f.Header.Add("selector", r.selector)
	}
	return f
}

// deliveryWait exceeds the time a responsive broker needs to send a queued message.
const deliveryWait = 2 * time.Second

// maxReadAhead limits the bytes by which one subscription extends the window.
const maxReadAhead = 4 << 20

// Next returns the next dead letter, or nil at the end. It adds a subscription when the consumer
// window is nearly full.
func (r *deadLetterReader) Next(ctx context.Context) (*driver.Delivery, error) {
	if r.remaining <= 0 {
		return nil, nil //nolint:nilnil // nil marks the end
	}
	if err := r.connect(ctx); err != nil {
		return nil, err
	}
	if r.credit-r.size <= min(r.credit/10, maxReadAhead) {
		r.conn.send(r.subscription(min(max(r.credit, minWindowBytes), maxReadAhead)), nil)
	}
	d, received, err := driverutil.ReceiveExpected(ctx, r.arrived, deliveryWait, r.confirmDrained)
	if !received {
		return nil, r.b.Wrap("failed to read dead letters in "+r.s.deadletter, cmp.Or(err, r.checkNoneWithheld(ctx)))
	}
	r.remaining--
	r.sizes[d.Tag] = sizeOf(d.frame)
	r.size += r.sizes[d.Tag]
	if err := r.checkReadable(ctx, &d); err != nil {
		return nil, r.b.Wrap("failed to read a dead letter", err)
	}
	return &d.Delivery, nil
}

// checkReadable returns an error if the body of a dead letter may differ from what its producer sent.
func (r *deadLetterReader) checkReadable(ctx context.Context, d *deadLetter) (err error) {
	if d.Own {
		return nil
	}
	reason, needsType := inspectFrame(d.frame)
	if needsType {
		if _, isListed := r.types[d.BrokerID]; !isListed {
			r.types, err = r.b.bodyTypes(ctx, r.s.deadletter)
		}
		reason = inspectType(d.frame, r.types[d.BrokerID])
	}
	if err == nil && reason != "" {
		return unreadableError(r.s.deadletter, d.BrokerID, reason)
	}
	return err
}

// checkNoneWithheld ends a read that has received fewer dead letters than it counted. It returns an
// error if the broker still has them.
func (r *deadLetterReader) checkNoneWithheld(ctx context.Context) error {
	expected := r.remaining
	n, err := r.Unread(ctx)
	r.remaining = 0
	if err == nil && n >= expected {
		return errWithheld
	}
	return err
}

// confirmDrained subscribes once more and waits for the receipt. The receipt arrives after every
// delivery that the broker has already sent.
func (r *deadLetterReader) confirmDrained(ctx context.Context) (bool, error) {
	return true, r.conn.do(ctx, r.subscription(minWindowBytes))
}

// Close unsubscribes and waits until the broker has requeued the unsettled dead letters.
func (r *deadLetterReader) Close(ctx context.Context) error {
	if r.conn == nil {
		return nil
	}
	defer r.conn.close()
	var errs []error
	for _, id := range r.subs {
		r.conn.setHandler(id, nil)
	}
	for len(r.arrived) > 0 { // unblock the reading goroutine
		<-r.arrived
	}
	if unlock, err := r.b.requeuing.LockContext(ctx, r.s.deadletter); err == nil { // otherwise ctx has ended, which the loop reports
		defer unlock()
	}
	for _, id := range slices.Backward(r.subs) { // reverse order puts the oldest messages first again
		errs = append(errs, r.conn.do(ctx, frame.New(frame.UNSUBSCRIBE, frame.Id, id)))
	}
	return r.b.Wrap("failed to requeue dead letters in "+r.s.deadletter, errors.Join(errs...))
}

// Write writes messages to the main queue, which it recreates if necessary, and waits for the broker
// to confirm them.
func (r *deadLetterReader) Write(ctx context.Context, all []*driver.Outgoing) error {
	if err := r.s.restore(ctx); err != nil {
		return err
	}
	if err := r.b.Unavailable(); errors.Is(err, driver.ErrFull) { // a refused SEND would close the reader's connection
		return err
	}
	if _, err := r.b.checkLimits(r.s.address); err != nil {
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
	err := driverutil.AwaitConfirms(ctx, len(all), results)
	if tooLarge := r.b.explainFrameSize(err); tooLarge != nil {
		return tooLarge
	}
	if err != nil && r.conn.wasRejected() {
		err = r.b.explainRejection(ctx, err, r.s.address)
	}
	return r.b.Wrap("failed to redrive dead letters of "+r.s.address+" (they remain in the dead-letter queue)", err)
}

// Settle acknowledges dead letters, which removes them, and waits for the receipt of the last
// acknowledgment.
func (r *deadLetterReader) Settle(ctx context.Context, all []*driver.Delivery) (err error) {
	for i, d := range all {
		r.size -= r.sizes[d.Tag]
		delete(r.sizes, d.Tag)
		if ack := ackFrame(d.Tag); i < len(all)-1 {
			r.conn.send(ack, nil)
		} else {
			err = r.conn.do(ctx, ack)
		}
	}
	return r.b.Wrap("failed to remove dead letters from "+r.s.deadletter, err)
}

// restore recreates the queue if it was deleted, and reads its current limit.
func (s *queueHandle) restore(ctx context.Context) error {
	replies, err := s.b.call(ctx, request{resource: onQueue(s.address), attribute: addressAttribute}, settingsOf(s.address))
	if err != nil {
		return err
	}
	s.b.updateSettings(s.address, replies[1])
	if isNotFound(replies[0].err) {
		return s.Declare(ctx, driver.QueueSpec{}, "")
	}
	var at string
	return s.b.Wrap("failed to inspect queue "+s.address, errors.Join(replies[0].err, json.Unmarshal(replies[0].value, &at)))
}
