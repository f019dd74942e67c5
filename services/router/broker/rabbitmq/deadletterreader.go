//go:build !no_rabbitmq

package rabbitmq

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/broker/driverutil"
)

// deadLetterReader reads a dead-letter queue on a dedicated connection.
//
// AMQP limits a consumer only by its unacknowledged messages, which include the dead letters that
// stay in the queue. The reader therefore receives one window at a time, each with a new consumer.
// Each window has its own channel, because the broker requeues the consumers of one channel in an
// arbitrary order.
//
// The reader avoids canceling a consumer. If its node fails, a quorum queue requeues the messages of
// active consumers, but withholds those of canceled consumers at least until the node returns.
type deadLetterReader struct {
	republisher // its channel also declares the lock queue

	conn    *connection // nil until the first read
	hasLock bool        // conn owns the lock queue

	windows  []*window       // those with unsettled dead letters, oldest first
	buffered []amqp.Delivery // the part of the last window that Next has not returned
	ready    int64           // dead letters that are still to be received
	size     int64           // of the next window
	held     map[string]heldLetter
	lastTag  int64
	seen     map[seenKey]firstCopy
}

// window is a channel with the dead letters that one consumer has received.
type window struct {
	ch        *amqp.Channel
	canceled  chan string // not empty once the broker has canceled the consumer
	unsettled int64
	consuming bool // the consumer is active and has reached its prefetch limit
}

// isLost reports whether the broker may have requeued the window's dead letters. Since RabbitMQ 4.3, a consumer timeout does
// that without closing the channel.
func (w *window) isLost() bool { return w.ch.IsClosed() || len(w.canceled) > 0 }

// checkHeld returns an error unless the broker still holds the window's dead letters for the reader.
func (w *window) checkHeld() error {
	if err := w.ch.Qos(0, 0, false); err != nil || !w.isLost() { // the reply follows any notice of a cancellation
		return err
	}
	return errCanceled
}

// heldLetter locates an unsettled dead letter.
type heldLetter struct {
	window *window
	tag    uint64
}

// seenKey is the same for the copies of a dead letter that was written twice.
type seenKey struct {
	id         protocol.MessageID
	generation uint32
}

// firstCopy describes the dead letter with a seenKey that the reader returned.
type firstCopy struct {
	tag      string
	failedAt int64
}

const (
	// The number of dead letters in a window adapts to their size, within these limits.
	firstWindow, maxWindow, windowBytes = 16, 512, 8 << 20
)

// minWindow returns the smallest next window that keeps the number of channels below channelMax.
// Each window adds a fixed fraction of the held dead letters, so the number of windows grows only
// logarithmically.
func minWindow(held int, channelMax uint16) int64 {
	return int64(held / min(max(int(channelMax)/20, 1), 128))
}

func (b *browser) openDeadLetters(queue string, _ protocol.MessageID) (driverutil.DeadLetterReader, error) {
	n, err := b.layout.namesOf(queue)
	if err != nil {
		return nil, err
	}
	return &deadLetterReader{b: b, n: n, size: firstWindow, held: map[string]heldLetter{}, seen: map[seenKey]firstCopy{}}, nil
}

// Name returns the name of the dead-letter queue.
func (r *deadLetterReader) Name() string { return r.n.dead }

// Unread returns the number of dead letters that are ready on the broker or buffered.
func (r *deadLetterReader) Unread(ctx context.Context) (n int64, err error) {
	if r.conn == nil {
		r.ready, err = r.b.locks.countDeadLetters(ctx, r.n)
		return r.ready, err
	}
	ready, consumers, err := r.b.prober.reliableDepth(ctx, r.n.dead)
	exists := true
	if err == nil && ready+consumers == 0 {
		_, exists, err = r.b.prober.passive(ctx, r.n.dead)
	}
	if err == nil && (!exists || r.ch.IsClosed() || slices.ContainsFunc(r.windows, (*window).isLost)) {
		err = amqp.ErrClosed
	}
	r.ready = ready
	return ready + int64(len(r.buffered)), r.wrap(err)
}

// replyTimeout is how long a reader waits for the broker's next reply or delivery.
const replyTimeout = 30 * time.Second

// abortIfHung returns a timer that aborts conn after replyTimeout. AMQP requests have no deadline, and
// one can block for minutes while a node of the cluster hangs. It would block all other operations on
// the queue's dead letters.
func (r *deadLetterReader) abortIfHung(conn *connection) *time.Timer {
	return time.AfterFunc(replyTimeout, func() {
		r.b.Log.Warn("dead-letter queue is not responding; closing its connection", "queue", r.n.dead)
		conn.abort()
	})
}

func (r *deadLetterReader) wrap(err error) error {
	return r.b.Wrap("failed to read dead letters in "+r.n.dead, err)
}

// connect opens the reader's connection and takes the lock, once.
func (r *deadLetterReader) connect(ctx context.Context) error {
	if r.conn != nil {
		return nil
	}
	if err := r.b.topology.checkReadable(ctx, r.n); err != nil {
		return err
	}
	conn, err := r.b.links.dial(ctx, "dead letters")
	if err != nil {
		return r.wrap(err)
	}
	err = r.b.locks.awaitUnlocked(ctx, r.n, func() error { return r.lock(ctx, conn) })
	if err != nil {
		return errors.Join(r.wrap(err), conn.CloseDeadline(time.Now().Add(dialTimeout)))
	}
	r.conn = conn
	return nil
}

// lock opens r.ch and creates the lock queue. If another connection owns that queue but holds no dead
// letters, or is on a failed node, lock succeeds without it.
func (r *deadLetterReader) lock(ctx context.Context, conn *connection) (err error) {
	defer r.abortIfHung(conn).Stop()
	if r.ch, err = conn.Channel(); err != nil {
		return err
	}
	_, lockErr := r.ch.QueueDeclare(r.b.layout.lockQueue(r.n), false, false, true, false, amqp.Table{argumentType: typeClassic})
	if r.hasLock = lockErr == nil; !isCode(lockErr, amqp.ResourceLocked) {
		return lockErr
	}
	if _, consumers, err := r.b.prober.reliableDepth(ctx, r.n.dead); err != nil || consumers > 0 && !r.b.locks.isLockAbandoned(r.n) {
		return cmp.Or(err, lockErr)
	}
	r.ch, err = conn.Channel()
	return err
}

// Next returns the next dead letter. If one was written twice, it returns the first copy and deletes
// the second.
func (r *deadLetterReader) Next(ctx context.Context) (*driver.Delivery, error) {
	for {
		if len(r.buffered) == 0 {
			if err := r.receiveWindow(ctx); err != nil || len(r.buffered) == 0 {
				return nil, r.wrap(err)
			}
		}
		d := r.decode(&r.buffered[0])
		r.buffered[0], r.buffered = amqp.Delivery{}, r.buffered[1:]
		if !r.isDuplicate(d) {
			return d, nil
		}
		// If the broker has requeued the first copy, d is that copy.
		if first, isHeld := r.held[r.seen[seenKey{d.Message.ID, d.Meta.Generation}].tag]; isHeld {
			hung := r.abortIfHung(r.conn)
			err := first.window.checkHeld()
			hung.Stop()
			if err != nil {
				return nil, r.wrap(err)
			}
		}
		if err := r.Settle(ctx, []*driver.Delivery{d}); err != nil {
			return nil, err
		}
	}
}

// isDuplicate reports whether d repeats an earlier dead letter, and records it otherwise. Once the first
// copy has been removed, a message with the same key can fail anew.
func (r *deadLetterReader) isDuplicate(d *driver.Delivery) bool {
	key := seenKey{d.Message.ID, d.Meta.Generation}
	first, seen := r.seen[key]
	if _, isHeld := r.held[first.tag]; seen && d.Own && (isHeld || first.failedAt == d.Meta.LastFailure) {
		return true
	}
	r.seen[key] = firstCopy{d.Tag, d.Meta.LastFailure}
	return false
}

// decode converts a delivery of the last window. If the broker itself dead-lettered the message, the
// error holds the broker's reason.
func (r *deadLetterReader) decode(from *amqp.Delivery) *driver.Delivery {
	d := decodeBrowsed(from, r.n.ledger)
	if reason := headerString(from.Headers["x-first-death-reason"]); reason != "" && (!d.Own || d.Meta.Reason == "") {
		d.Meta.Reason = protocol.ReasonBroker
		d.Meta.Error = fmt.Sprintf("dead-lettered by the broker (%s) from %s", reason, headerString(from.Headers["x-first-death-queue"]))
	}
	r.lastTag++
	d.Tag = strconv.FormatInt(r.lastTag, 10)
	r.held[d.Tag] = heldLetter{r.windows[len(r.windows)-1], from.DeliveryTag}
	return d
}

// receiveWindow fills r.buffered, unless all counted dead letters have been received.
func (r *deadLetterReader) receiveWindow(ctx context.Context) error {
	if r.ready == 0 {
		return nil
	}
	if err := r.connect(ctx); err != nil {
		return err
	}
	bytes := 0
	err := r.receive(ctx, min(r.ready, max(r.size, minWindow(len(r.held), r.conn.Config.ChannelMax))), func(d *amqp.Delivery) {
		r.buffered = append(r.buffered, *d)
		bytes += len(d.Body)
	})
	r.size = int64(min(max(windowBytes/(bytes/max(len(r.buffered), 1)+1), 1), maxWindow))
	return err
}

// receive passes the next n dead letters to f, on a new window.
func (r *deadLetterReader) receive(ctx context.Context, n int64, f func(*amqp.Delivery)) error {
	hung := r.abortIfHung(r.conn)
	defer hung.Stop()
	ch, err := r.conn.Channel()
	if err != nil {
		return err
	}
	w := &window{ch: ch, canceled: ch.NotifyCancel(make(chan string, n+1))} // each delivery can cause a notice
	r.windows = append(r.windows, w)
	deliveries, err := r.b.startBrowsing(ch, r.n.dead, n)
	if err != nil {
		return err
	}
	for r.ready -= n; w.unsettled < n; w.unsettled++ {
		d, received, err := nextDelivery(ctx, ch, deliveries)
		if err != nil {
			return err
		}
		if !received { // another program consumes the queue
			r.ready = 0
			break
		}
		f(&d)
		hung.Reset(replyTimeout)
	}
	if w.consuming = w.unsettled == n && n <= maxBrowsePrefetch; w.consuming {
		return nil
	}
	if err := ch.Cancel(browserTag, false); err != nil {
		return err
	}
	for d := range deliveries {
		w.unsettled++
		f(&d)
	}
	return nil
}

// Settle acknowledges dead letters and waits until the broker has received the acknowledgments.
//
// It uses a transaction, whose acknowledgments the broker passes to the queue as one command. A channel
// holds back separate ones while 32 commands to a quorum queue are pending, and drops them when it closes.
func (r *deadLetterReader) Settle(ctx context.Context, all []*driver.Delivery) error {
	if len(all) == 0 {
		return nil
	}
	if slices.ContainsFunc(r.windows, (*window).isLost) { // the broker would ignore the acknowledgments
		return r.b.Wrap("failed to remove dead letters from "+r.n.dead, amqp.ErrClosed)
	}
	hung := r.abortIfHung(r.conn)
	defer hung.Stop()
	// Each acknowledgment lets an active consumer receive another dead letter, which closing its channel
	// requeues. That changes their order, unless this call settles all that were counted.
	isLast := len(all) == len(r.held) && len(r.buffered) == 0 && r.ready == 0
	var before amqp.Queue
	if isLast {
		var err error
		before, _, err = r.b.prober.passive(ctx, r.n.dead)
		isLast = err == nil
	}
	var changed []*window
	var errs []error
	for _, d := range all {
		at := r.held[d.Tag]
		delete(r.held, d.Tag)
		at.window.unsettled--
		if !slices.Contains(changed, at.window) {
			changed = append(changed, at.window)
			if at.window.consuming && !isLast {
				at.window.consuming = false
				errs = append(errs, at.window.ch.Cancel(browserTag, false))
			}
			errs = append(errs, at.window.ch.Tx())
		}
		errs = append(errs, at.window.ch.Ack(at.tag, false))
	}
	for _, w := range changed {
		hung.Reset(replyTimeout)
		errs = append(errs, w.ch.TxCommit())
		if w.unsettled == 0 {
			errs = append(errs, w.ch.Close())
			r.windows = slices.DeleteFunc(r.windows, func(other *window) bool { return other == w })
		}
	}
	hung.Stop()
	err := cmp.Or(errs...)
	if err == nil && isLast {
		r.awaitConsumers(ctx, max(before.Consumers-len(changed), 0))
	}
	return r.b.Wrap("failed to remove dead letters from "+r.n.dead, err)
}

// awaitConsumers waits briefly until at most n consumers remain. The broker counts the dead letters that
// a closed window received last only after it has removed that window's consumer.
func (r *deadLetterReader) awaitConsumers(ctx context.Context, n int) {
	_, _ = r.b.prober.await(ctx, r.n.dead, maxDLQRequeuePolls, func(q amqp.Queue) bool { return q.Consumers <= n })
}

// Close requeues the unsettled dead letters in their order and closes the connection.
func (r *deadLetterReader) Close(ctx context.Context) error {
	if r.conn == nil {
		return nil
	}
	// Requeued messages go behind those requeued earlier, so requeuing only some would change the order.
	var err error
	if len(r.windows) > 0 {
		if _, err = r.Unread(ctx); err == nil && r.ready > 0 {
			err = r.receive(ctx, r.ready, func(*amqp.Delivery) {})
		}
	}
	hung := r.abortIfHung(r.conn)
	defer hung.Stop()
	requeued := int64(0)
	for _, w := range r.windows {
		hung.Reset(replyTimeout)
		requeued += w.unsettled
		if err = cmp.Or(err, w.ch.Close()); err == nil {
			err = r.b.prober.awaitRequeued(ctx, r.n.dead, requeued, maxDLQRequeuePolls)
		}
	}
	if err == nil && r.hasLock {
		_, err = r.ch.QueueDelete(r.b.layout.lockQueue(r.n), false, false, false)
	}
	err = cmp.Or(err, r.conn.CloseDeadline(time.Now().Add(dialTimeout)))
	hung.Stop()
	if err != nil {
		r.b.prober.awaitRequeued(ctx, r.n.dead, requeued, maxDLQRequeuePolls) //nolint:errcheck // the first error is reported
	}
	return r.wrap(err)
}
