package client

import (
	"bytes"
	"context"
	"errors"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/pkg/x/frame"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

const (
	defaultMaxPending = 4096
	maxPendingLimit   = 1 << 20
	sweepInterval     = 250 * time.Millisecond
)

const unknownOutcome = "the message may have been stored; a repetition is safe only if both calls have the same DedupID, within two minutes"

// errReplyLost fails the publishes that were pending when the connection was lost.
var errReplyLost = protocol.Errorf(protocol.CodeTimeout, "the connection was lost before the publish was acknowledged: %s", unknownOutcome)

// Publisher publishes messages asynchronously. When MaxPending publishes are awaiting
// acknowledgement, further publishes block. It uses one subscription for all replies and no
// goroutine per message, and it combines concurrent small publishes into one NATS message.
//
// Messages to one destination are stored in the order of the calls. On a cluster, the publisher keeps
// a copy of each pending message and repeats it during a failover, in order and without storing it
// twice, until AckTimeout. On a single server it does not retry.
//
// A message that has failed does not stop later ones. To publish failed messages again without
// changing the order, use Client.PublishMany.
type Publisher struct {
	c           *Client
	inbox       string // prefix of all reply subjects
	replies     *nats.Subscription
	lastReceipt Receipt // accessed only by receive
	timeout     time.Duration

	ordered, unordered *producer
	resender           *resender // nil on a single server
	coalescer          *coalescer
	framesRefused      atomic.Bool // a router has rejected a frame as invalid

	calls     []atomic.Pointer[call] // pending calls, indexed by slot
	freeSlots chan int               // unused indexes of calls
	last      atomic.Uint64          // number of the latest call
	ids       atomic.Uint64          // counter for nextID

	flushing  chan struct{} // holds a token while a Flush runs
	slotFreed chan struct{} // signaled when a call completes
	waiting   atomic.Bool   // a Flush is waiting on slotFreed
	failure   atomic.Pointer[error]

	stop       chan struct{} // closed to reject new publishes
	closing    sync.Once
	closed     error
	quit       chan struct{} // closed to stop the goroutines
	goroutines sync.WaitGroup
}

// call is one pending publish. The goroutine that sets claimed completes it.
type call struct {
	slot    int
	number  uint64
	since   time.Time
	done    func(*Receipt, error)
	span    trace.Span // nil if not traced
	subject string     // without the user and the shard
	shards  int        // the shard count that the latest attempt assumed
	claimed atomic.Bool
	denied  bool // NATS denied subject; set before done is called

	destination string // the queue or topic, within which publishes keep their order
	frame       framePosition
	attempts    *attempts // nil unless the resender sends the call
}

// end ends the call's span.
func (c *call) end(receipt *Receipt, err error) { endPublish(c.span, receipt, err) }

// PublisherOption configures a Publisher.
type PublisherOption func(p *Publisher) error

// MaxPending limits the number of publishes awaiting acknowledgement. The default is 4,096 and the
// maximum is 1,048,576.
func MaxPending(n int) PublisherOption {
	return func(p *Publisher) error {
		if n < 1 || n > maxPendingLimit {
			return protocol.Errorf(protocol.CodeInvalidArgs, "invalid MaxPending %d: must be 1 to %d", n, maxPendingLimit)
		}
		p.calls = make([]atomic.Pointer[call], n)
		return nil
	}
}

// AckTimeout sets how long a publish waits for its acknowledgement before it fails with TIMEOUT,
// or with UNAVAILABLE if all its attempts were refused. The default is 10 s, or 25 s on a cluster.
func AckTimeout(d time.Duration) PublisherOption {
	return func(p *Publisher) error {
		if d <= 0 {
			return protocol.Errorf(protocol.CodeInvalidArgs, "invalid AckTimeout %v: must be positive", d)
		}
		p.timeout = d
		return nil
	}
}

// NewPublisher returns a new Publisher. It runs until it or the client is closed.
func (c *Client) NewPublisher(opts ...PublisherOption) (*Publisher, error) {
	p := &Publisher{
		c: c, timeout: c.failoverTimeout(), inbox: c.nc.NewInbox(),
		calls:     make([]atomic.Pointer[call], defaultMaxPending),
		flushing:  make(chan struct{}, 1),
		slotFreed: make(chan struct{}, 1),
		stop:      make(chan struct{}),
		quit:      make(chan struct{}),
	}
	for _, opt := range opts {
		if err := opt(p); err != nil {
			return nil, err
		}
	}
	p.ordered, p.unordered = &producer{id: p.nextID(), ordered: true}, &producer{id: p.nextID()}
	p.coalescer = newCoalescer(c.nc.PublishMsg, p.shouldCoalesce)
	if c.clustered {
		p.resender = &resender{
			publish: p.sendAttempt, expiry: func(now time.Time) int64 { return c.shards.latest.Load().expiry(now) },
			pipelines: make(map[pipelineKey]*pipeline), slots: &c.publishSlots, slotsFull: make(map[string]time.Time),
		}
	}
	p.freeSlots = make(chan int, len(p.calls))
	for i := range p.calls {
		p.freeSlots <- i
	}
	if err := p.start(); err != nil {
		return nil, err
	}
	return p, nil
}

func (p *Publisher) start() error {
	if err := p.c.Err(); err != nil {
		return err
	}
	p.c.mu.Lock()
	defer p.c.mu.Unlock()
	if p.c.closing {
		return errClosed()
	}
	var err error
	if p.replies, err = p.c.nc.Subscribe(p.inbox+".>", p.receive); err != nil {
		return sendError(err)
	}
	// MaxPending already limits the number of replies.
	if err := p.replies.SetPendingLimits(-1, -1); err != nil {
		return sendError(err)
	}
	p.c.publishers[p] = struct{}{}
	p.goroutines.Go(p.sweep)
	p.goroutines.Go(func() { p.coalescer.run(p.quit) })
	return nil
}

// shouldCoalesce reports whether the next publish should go into a frame.
func (p *Publisher) shouldCoalesce() bool {
	info := p.c.shards.latest.Load()
	return info != nil && info.Frames && !p.framesRefused.Load() && len(p.calls)-len(p.freeSlots) >= minPendingToCoalesce &&
		p.c.nc.IsConnected() && p.c.nc.MaxPayload() >= frame.MaxPublishesSize
}

// Future is the pending result of an asynchronous publish.
type Future struct {
	call    *call
	done    chan struct{}
	receipt *Receipt
	err     error
}

// Done returns a channel that is closed when the result is available.
func (f *Future) Done() <-chan struct{} { return f.done }

// Wait blocks until the result is available and returns it. If ctx is done first, Wait returns an
// error, but the publish is not canceled.
func (f *Future) Wait(ctx context.Context) (*Receipt, error) {
	select {
	case <-f.done:
		return f.receipt, f.err
	case <-ctx.Done():
		return nil, contextError(ctx, "publish timed out: "+unknownOutcome)
	}
}

func (f *Future) resolve(r *Receipt, err error) {
	f.receipt, f.err = r, err
	close(f.done)
}

// Publish sends a message without waiting for its acknowledgement. It blocks while MaxPending
// publishes are pending. An error means that the message was not sent.
func (p *Publisher) Publish(ctx context.Context, m Message) (*Future, error) {
	return p.publishAs(ctx, p.ordered, &m)
}

func (p *Publisher) publishAs(ctx context.Context, from *producer, m *Message) (*Future, error) {
	f := &Future{done: make(chan struct{})}
	var err error
	f.call, err = p.begin(ctx, from, m, f.resolve)
	return f, err
}

// waitOrAbandon is like f.Wait, but releases the call's slot if ctx is done first.
func (p *Publisher) waitOrAbandon(ctx context.Context, f *Future) (*Receipt, error) {
	receipt, err := f.Wait(ctx)
	if err != nil && ctx.Err() != nil && f.call.claimed.CompareAndSwap(false, true) {
		if f.call.attempts != nil {
			err = p.resender.finish(f.call, err)
		}
		f.call.end(nil, err)
		p.release(f.call.slot)
	}
	return receipt, err
}

// PublishFunc is like Publish but passes the result to done, which must not block. done is called
// exactly once, unless PublishFunc returns an error.
func (p *Publisher) PublishFunc(ctx context.Context, m Message, done func(*Receipt, error)) error {
	_, err := p.begin(ctx, p.ordered, &m, done)
	return err
}

func (p *Publisher) begin(ctx context.Context, from *producer, m *Message, done func(*Receipt, error)) (*call, error) {
	ctx, span := p.c.tracePublish(ctx, m)
	c, _, err := p.call(ctx, from, m, clientwire.PublishSlot{}, span, done)
	if err != nil {
		tracing.EndPublish(span, "", err)
	}
	return c, err
}

// call sends m and returns the pending call and the NATS message that it sent. If the connection is
// down, it waits for the reconnect. On a cluster, the resender repeats the call if from is ordered.
// A caller that repeats m itself passes the publish slot of m as id.
func (p *Publisher) call(ctx context.Context, from *producer, m *Message, id clientwire.PublishSlot, span trace.Span, done func(*Receipt, error)) (*call, *nats.Msg, error) {
	msg, err := m.encode(ctx)
	if err != nil {
		return nil, nil, err
	}
	setParent(ctx, m.To, msg)
	resend := p.resender != nil && from.ordered
	for {
		slot, err := p.acquireSlot(ctx)
		if err != nil {
			return nil, nil, err
		}
		info, err := p.shardInfo(ctx, resend)
		if err != nil {
			p.release(slot)
			if errors.Is(err, errDenied) {
				err = p.c.publishForbidden(strings.TrimPrefix(m.To.subject, clientwire.Prefix+"pub."))
			}
			return nil, nil, err
		}
		c := &call{slot: slot, number: p.last.Add(1), since: time.Now(), done: done, span: span, subject: m.To.subject, destination: m.To.shardKey}
		p.address(c, msg, info.Shards)
		if resend {
			c.attempts = &attempts{msg: msg, unsampled: p.c.isUnsampled(ctx, msg), ownID: m.DedupID != ""}
			return c, msg, p.enqueue(ctx, from, c)
		}
		p.calls[slot].Store(c)
		err = from.send(m.To.shardKey, info.expiry(c.since), func(stamp clientwire.PublishStamp) error {
			msg.Reply = c.replySubject(stamp, id, p.c.isUnsampled(ctx, msg))
			return p.send(c, msg)
		})
		switch {
		case err == nil:
			return c, msg, nil
		case protocol.CodeOf(err) != "":
			return nil, nil, err
		case !errors.Is(err, nats.ErrReconnectBufExceeded):
			return nil, nil, sendError(err)
		}
		p.c.markDisconnected()
	}
}

// address sets the subject of msg, an attempt of c, for a mesh with the given number of shards.
func (p *Publisher) address(c *call, msg *nats.Msg, shards int) {
	if c.shards != shards {
		c.shards, msg.Subject = shards, clientwire.UserShardSubject(p.c.user, clientwire.ShardOf(c.destination, shards), c.subject)
	}
}

// sendAttempt sends an attempt of the resender. A restore may have changed the shard count since the previous one.
func (p *Publisher) sendAttempt(c *call, msg *nats.Msg) error {
	p.address(c, msg, p.c.shards.latest.Load().Shards)
	return p.coalescer.send(c, msg)
}

// shardInfo returns the shard count and the routers' time. If resend is set, it accepts information
// that has been invalidated, because the resender refreshes it, and otherwise waits for a failover.
func (p *Publisher) shardInfo(ctx context.Context, resend bool) (*shardInfo, error) {
	if !resend {
		return p.c.shards.get(ctx)
	}
	if info := p.c.shards.latest.Load(); info != nil && time.Since(info.received) < shardInfoTTL {
		return info, nil
	}
	ctx, cancel := p.c.withFailoverTimeout(ctx)
	defer cancel()
	for {
		info, err := p.c.shards.get(ctx)
		if !isTransient(err) || ctx.Err() != nil || p.c.checkOpen() != nil {
			return info, err
		}
		waitFor(ctx, nil, repeatDelay)
	}
}

// enqueue passes c to the resender. Like send, it frees the slot of c if it returns an error.
func (p *Publisher) enqueue(ctx context.Context, from *producer, c *call) (err error) {
	if from == p.ordered { // the caller may reuse its buffer, whereas PublishMany returns only at the end
		c.attempts.msg.Data = bytes.Clone(c.attempts.msg.Data)
	} else if _, ok := ctx.Deadline(); ok { // PublishMany abandons the call at the deadline
		c.attempts.timeout = clientwire.PublishRetryWindow
	}
	p.calls[c.slot].Store(c)
	select {
	case <-p.stop:
		err = errPublisherClosed()
	default:
		err = p.resender.add(from, c.destination, c)
	}
	if err != nil && c.claimed.CompareAndSwap(false, true) {
		defer p.release(c.slot)
		return p.resender.finish(c, err)
	}
	return nil
}

// send writes msg to the connection. If that fails, it frees the slot of c and returns the error.
// It returns nil if a disconnect has already completed c with an error, so that the failure is
// reported only once.
func (p *Publisher) send(c *call, msg *nats.Msg) (err error) {
	select {
	case <-p.stop:
		err = errPublisherClosed()
	default:
		err = p.coalescer.send(c, msg)
	}
	if err != nil && c.claimed.CompareAndSwap(false, true) {
		p.release(c.slot)
		return err
	}
	return nil
}

// acquireSlot waits for the connection and a free slot.
func (p *Publisher) acquireSlot(ctx context.Context) (int, error) {
	select {
	case <-p.stop:
		return 0, errPublisherClosed()
	default:
	}
	if err := p.c.waitConnected(ctx); err != nil {
		return 0, err
	}
	if ctx.Err() != nil { // the select could choose a free slot instead
		return 0, contextError(ctx, "the deadline has passed; the message was not sent")
	}
	select {
	case i := <-p.freeSlots:
		return i, nil
	case <-p.stop:
		return 0, errPublisherClosed()
	case <-ctx.Done():
		return 0, contextError(ctx, "timed out waiting for pending publishes (MaxPending); the message was not sent")
	}
}

func errPublisherClosed() error {
	return protocol.Errorf(protocol.CodeUnavailable, "the publisher is closed; the message was not sent")
}

func (c *call) replySubject(stamp clientwire.PublishStamp, id clientwire.PublishSlot, unsampled bool) string {
	b := id.Append(stamp.AppendReply(make([]byte, 0, 192)))
	b = strconv.AppendInt(b, int64(c.slot), 36)
	b = append(b, '-')
	b = strconv.AppendUint(b, c.number, 36)
	if unsampled {
		b = append(b, protocol.ReplyUnsampled...)
	}
	return string(b)
}

// receive handles a reply to a publish, a frame of receipts, or the refusal of a publish frame.
func (p *Publisher) receive(msg *nats.Msg) {
	last := lastToken(msg.Subject)
	if _, isRefusal := frame.ProducerOf(msg.Subject); isRefusal {
		p.onFrameRefused(last[len(frame.PublishesToken):], msg)
		return
	}
	if last != frame.ReceiptsToken {
		p.complete(last, msg)
		return
	}
	for r, err := range frame.Receipts(msg.Data) {
		if err != nil {
			p.c.log.Warn("ignoring malformed receipt frame", "error", err)
			return
		}
		p.complete(string(r.RequestID), &nats.Msg{Data: r.Body})
	}
}

// onFrameRefused treats the publishes of a refused frame as if no router had received them.
func (p *Publisher) onFrameRefused(id string, msg *nats.Msg) {
	if msg.Header.Get(protocol.HeaderStatus) == "" && !p.framesRefused.Swap(true) {
		p.c.log.Warn("a router refused a publish frame; sending publishes individually", "reply", string(msg.Data))
	}
	first, number := p.lookup(id)
	if first == nil {
		return
	}
	for _, reply := range p.coalescer.repliesOf(first, number) {
		p.complete(lastToken(reply), &nats.Msg{Subject: reply, Header: nats.Header{protocol.HeaderStatus: {protocol.StatusNoResponders}}})
	}
}

// lookup parses an id of the form <slot>-<number>. It returns the call in that slot, or nil.
func (p *Publisher) lookup(id string) (*call, uint64) {
	a, b, _ := strings.Cut(id, "-")
	slot, errSlot := strconv.ParseInt(a, 36, 32)
	number, errNumber := strconv.ParseUint(b, 36, 64)
	if errSlot != nil || errNumber != nil || slot < 0 || int(slot) >= len(p.calls) {
		return nil, 0
	}
	return p.calls[slot].Load(), number
}

// pendingCalls iterates over the pending calls.
func (p *Publisher) pendingCalls(yield func(*call) bool) {
	if len(p.freeSlots) == len(p.calls) {
		return // so that an idle publisher does not read every slot at each sweep
	}
	for i := range p.calls {
		if c := p.calls[i].Load(); c != nil && !yield(c) {
			return
		}
	}
}

// complete completes the call that a reply belongs to. It ignores duplicate and late replies.
func (p *Publisher) complete(requestID string, msg *nats.Msg) {
	publishSlot, id, _ := clientwire.CutPublishSlot(requestID) // a malformed id matches no call
	c, number := p.lookup(strings.TrimSuffix(id, protocol.ReplyUnsampled))
	if c == nil || c.number != number {
		return
	}
	receipt, err := parseReceipt(msg, &p.lastReceipt)
	if err == nil {
		receipt.Duplicate = receipt.Duplicate && publishSlot.Number == 0 || receipt.KeyHeld
		receipt.Handle = scope.Handle(c.destination, receipt.MessageID)
		p.lastReceipt = *receipt
	} else if protocol.CodeOf(err) == protocol.CodeUnavailable {
		p.c.shards.invalidate() // the cached router clock or shard count may be wrong
	}
	if err != nil && c.attempts != nil && p.resender.retries(c, msg.Subject, err) {
		return
	}
	if c.claimed.CompareAndSwap(false, true) {
		p.finish(c, receipt, err)
	}
}

// finish completes a claimed call. It releases the slot after the callback, so that Flush also
// waits for the callback.
func (p *Publisher) finish(c *call, receipt *Receipt, err error) {
	if c.attempts != nil {
		err = p.resender.finish(c, err)
	}
	// Client.Publish and PublishMany retry or return each error themselves.
	if err != nil && p != p.c.sender {
		failure := p.c.withOutageCause(err)
		p.failure.CompareAndSwap(nil, &failure)
		err = failure
	}
	c.end(receipt, err)
	c.done(receipt, err)
	p.release(c.slot)
}

func (p *Publisher) release(slot int) {
	p.calls[slot].Store(nil)
	p.freeSlots <- slot
	if p.waiting.Load() {
		trySignal(p.slotFreed)
	}
}

// connectionLost fails the pending calls, except those that the resender will repeat.
func (p *Publisher) connectionLost() {
	for c := range p.pendingCalls {
		if c.attempts == nil {
			p.abort(c, errReplyLost)
		}
	}
	if p.resender != nil {
		for _, c := range p.resender.connectionLost(time.Now()) {
			p.abort(c, errReplyLost)
		}
	}
}

// abort completes c with err, unless it is already complete.
func (p *Publisher) abort(c *call, err error) {
	if c.claimed.CompareAndSwap(false, true) {
		p.finish(c, nil, err)
	}
}

// fail completes the calls sent before the given time with err.
func (p *Publisher) fail(before time.Time, err error) {
	for c := range p.pendingCalls {
		if c.since.Before(before) {
			p.abort(c, err)
		}
	}
}

// deny completes the calls to a subject that NATS denied with err.
func (p *Publisher) deny(subject string, err error) {
	for c := range p.pendingCalls {
		if c.subject == subject && c.claimed.CompareAndSwap(false, true) {
			c.denied = true
			p.finish(c, nil, err)
		}
	}
}

// sweep periodically fails the calls that have exceeded the ack timeout, and drives the resender.
func (p *Publisher) sweep() {
	tick := time.NewTicker(sweepInterval)
	defer tick.Stop()
	for {
		select {
		case <-p.quit:
			return
		case now := <-tick.C:
			p.expire(now)
			if p.resender != nil {
				p.resend(now)
			}
		}
	}
}

// expire fails the calls that have exceeded their timeout.
func (p *Publisher) expire(now time.Time) {
	for c := range p.pendingCalls {
		timeout := p.timeout
		if c.attempts != nil {
			timeout = max(timeout, c.attempts.timeout)
		}
		if now.Sub(c.since) > timeout {
			p.abort(c, protocol.Errorf(protocol.CodeTimeout, "publish timed out after %v: %s", timeout, unknownOutcome))
		}
	}
}

// resend repeats the calls that a failover has interrupted, and fails those that cannot be repeated.
func (p *Publisher) resend(now time.Time) {
	if err := p.c.Err(); err != nil {
		p.fail(now, err)
		return
	}
	stalled, hopeless := p.resender.probe(now)
	for c, err := range hopeless {
		p.abort(c, err)
	}
	if stalled {
		p.c.shards.poll(p.c.lifetime)
	}
}

// Flush waits until all earlier publishes have completed. It returns the first publish error since
// the previous Flush, or an error if ctx is done first.
func (p *Publisher) Flush(ctx context.Context) error {
	select {
	case p.flushing <- struct{}{}: // tried first, so that Flush succeeds with a done ctx if nothing is pending
	default:
		select {
		case p.flushing <- struct{}{}:
		case <-ctx.Done():
			return contextError(ctx, "timed out waiting for another Flush of the publisher")
		}
	}
	defer func() { <-p.flushing }()
	p.waiting.Store(true)
	defer p.waiting.Store(false)
	last := p.last.Load()
	for i := range p.calls {
		for p.isPending(i, last) {
			select {
			case <-p.slotFreed:
			case <-ctx.Done():
				return contextError(ctx, "flush timed out with a publish pending: "+unknownOutcome)
			}
		}
	}
	if failure := p.failure.Swap(nil); failure != nil {
		return *failure
	}
	return nil
}

// isPending reports whether slot holds a call whose number is at most last.
func (p *Publisher) isPending(slot int, last uint64) bool {
	c := p.calls[slot].Load()
	return c != nil && c.number <= last
}

// Close flushes and stops the publisher. Publishes that are still pending when ctx is done fail
// with TIMEOUT. Later calls return the result of the first.
func (p *Publisher) Close(ctx context.Context) error {
	p.closing.Do(func() { p.closed = p.close(ctx) })
	return p.closed
}

func (p *Publisher) close(ctx context.Context) error {
	close(p.stop)
	err := p.Flush(ctx)
	close(p.quit)
	p.goroutines.Wait()
	p.fail(time.Now(), protocol.Errorf(protocol.CodeTimeout, "the publisher was closed before the publish was acknowledged: %s", unknownOutcome))
	p.c.mu.Lock()
	delete(p.c.publishers, p)
	p.c.mu.Unlock()
	if p.c.Err() != nil {
		return err // the connection is closed
	}
	return errors.Join(err, sendError(p.replies.Unsubscribe()))
}
