package client

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// slotPause is how long publishes to a destination omit their publish slots after a router
// had no room for one.
const slotPause = 10 * time.Second

var errNotSent = protocol.Errorf(protocol.CodeUnavailable, "the connection was lost or an earlier message to this destination failed; this message was not sent")

// resender sends the ordered publishes of one Publisher on a cluster, and repeats them during a failover.
//
// The pending publishes of one producer to one destination form a pipeline. Each names its predecessor,
// so a router rejects those that follow a lost one, and each has a publish slot or a DedupID. A pipeline stalls if
// a publish fails or its oldest publish is unanswered. It then holds new publishes back and repeats only
// the oldest. When that one has a result, it sends the others again in order.
type resender struct {
	publish func(*call, *nats.Msg) error
	expiry  func(now time.Time) int64 // returns clientwire.PublishStamp.ExpiresMs
	slots   *publishSlots

	mu        sync.Mutex
	pipelines map[pipelineKey]*pipeline
	slotsFull map[string]time.Time // by destination: the end of its slotPause
}

type pipelineKey struct {
	from        *producer
	destination string
}

type pipeline struct {
	pipelineKey

	calls      []*call   // oldest first; the first one is not finished
	sequence   uint64    // of the publish that was sent last
	added      uint64    // number of calls so far
	lastStored uint64    // position of the newest call that was confirmed
	waitSince  time.Time // when the oldest call became the oldest, or was last sent
	stalled    bool
	probed     bool // the oldest call was repeated during this stall
}

// attempts is the state of a call in a pipeline. It is guarded by resender.mu.
type attempts struct {
	pipeline  *pipeline
	position  uint64        // in the pipeline, starting at 1
	timeout   time.Duration // constant; replaces the publisher's AckTimeout if it is longer
	msg       *nats.Msg     // Reply is that of the latest attempt
	unsampled bool
	ownID     bool                   // the caller set a DedupID
	slot      clientwire.PublishSlot // zero if ownID is set
	usesSlot  bool                   // the latest attempt named slot

	unanswered  bool  // the latest attempt has no reply
	maybeStored bool  // an earlier attempt has an unknown result
	wasCutOff   bool  // an attempt on an earlier connection has an unknown result
	refusal     error // why the latest attempt failed
	finished    bool
}

// canRepeat reports whether another attempt cannot store a second copy of the message.
func (c *call) canRepeat(now time.Time) bool {
	a := c.attempts
	return !a.unanswered && !a.maybeStored || (a.ownID || a.usesSlot) && now.Sub(c.since) < clientwire.PublishRetryWindow
}

// isHopeless reports whether c has no attempt in progress and must not get another one.
func (c *call) isHopeless() bool {
	a := c.attempts
	// A remote broker can refuse a message and store a later one.
	overtaken := !a.maybeStored && a.pipeline.lastStored > a.position
	return !a.unanswered && (overtaken || a.pipeline.failed() || a.refusal != nil && !isTransient(a.refusal))
}

// failed reports whether the pipeline belongs to a batch that must store no further message.
func (l *pipeline) failed() bool { return l.from.failed[l.destination] }

// add appends c to its pipeline and sends it, unless the pipeline is stalled. After an error, the caller
// must pass c to finish.
func (r *resender) add(from *producer, destination string, c *call) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if c.attempts.finished {
		return nil
	}
	if from.failed[destination] {
		return errNotSent
	}
	key := pipelineKey{from, destination}
	l := r.pipelines[key]
	if l == nil {
		l = &pipeline{pipelineKey: key, waitSince: c.since}
		r.pipelines[key] = l
	}
	l.calls, l.added = append(l.calls, c), l.added+1
	c.attempts.pipeline, c.attempts.position = l, l.added
	if !c.attempts.ownID {
		c.attempts.slot = r.slots.acquire()
	}
	if l.stalled || r.send(c, l.sequence, c.since) || isTransient(c.attempts.refusal) {
		return nil
	}
	return c.attempts.refusal
}

// send makes an attempt that must directly follow the sequence number previous, unless that is 0. If the
// attempt fails, send stalls the pipeline and returns false.
func (r *resender) send(c *call, previous uint64, now time.Time) bool {
	a := c.attempts
	l := a.pipeline
	if a.maybeStored = a.maybeStored || a.unanswered; !a.maybeStored {
		a.usesSlot = !a.ownID && !now.Before(r.slotsFull[l.destination])
	}
	l.from.sequence++
	stamp := clientwire.PublishStamp{Producer: l.from.id, Sequence: l.from.sequence, Previous: previous, ExpiresMs: r.expiry(now), IsChained: l.from.isChain}
	var slot clientwire.PublishSlot
	if a.usesSlot {
		slot = a.slot
	}
	a.msg.Reply = c.replySubject(stamp, slot, a.unsampled)
	err := r.publish(c, a.msg)
	if err == nil {
		a.unanswered, a.refusal, l.sequence = true, nil, stamp.Sequence
		return true
	}
	// After a write error, the message may have reached the server.
	a.unanswered = !errors.Is(err, nats.ErrReconnectBufExceeded) && !errors.Is(err, nats.ErrMaxPayload) && !errors.Is(err, nats.ErrConnectionClosed)
	a.refusal, l.stalled = sendError(err), true
	return false
}

// retries records an error reply that arrived on subject, and reports whether c remains pending.
func (r *resender) retries(c *call, subject string, err error) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	a := c.attempts
	if a.finished {
		return false
	}
	noRoom := protocol.CodeOf(err) == protocol.CodeLimitExceeded && !a.ownID
	if subject != a.msg.Reply {
		return isTransient(err) || noRoom // the reply to the latest attempt decides
	}
	a.unanswered, a.refusal, a.pipeline.stalled = false, err, true
	a.maybeStored = a.maybeStored || protocol.CodeOf(err) == protocol.CodeTimeout
	if noRoom && a.usesSlot { // the router would have recognized the slot of a stored message
		a.maybeStored, a.refusal = false, nil
		r.slotsFull[a.pipeline.destination] = time.Now().Add(slotPause)
		return true
	}
	return isTransient(err)
}

// finish removes c, which ended with err, from its pipeline. It returns the error for the caller, which
// is TIMEOUT if and only if the message may have been stored.
func (r *resender) finish(c *call, err error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	a := c.attempts
	r.slots.release(a.slot)
	a.finished, a.slot = true, clientwire.PublishSlot{}
	l := a.pipeline
	if l == nil {
		return err
	}
	if err == nil {
		l.lastStored = max(l.lastStored, a.position)
	} else {
		l.stalled = true
		if code := protocol.CodeOf(err); l.from.failed != nil && (l.from.isChain || isTransient(err) || code == protocol.CodeQuotaExceeded || code == "") {
			l.from.failed[l.destination] = true
		}
	}
	r.advance(l)
	unknown := a.maybeStored || a.unanswered
	if c.denied { // NATS has denied every attempt on this connection
		unknown = a.wasCutOff
	}
	switch {
	case err == nil, errors.Is(err, context.Canceled), unknown == (protocol.CodeOf(err) == protocol.CodeTimeout):
		return err
	case unknown:
		return protocol.Errorf(protocol.CodeTimeout, "publish failed (%s) after an attempt without a result: %s", protocol.CodeOf(err), unknownOutcome)
	case a.refusal != nil:
		return a.refusal
	default:
		return errNotSent
	}
}

// advance drops the finished calls from the front of l, and ends a stall if possible.
func (r *resender) advance(l *pipeline) {
	if !l.calls[0].attempts.finished {
		return
	}
	for len(l.calls) > 0 && l.calls[0].attempts.finished {
		l.calls[0], l.calls = nil, l.calls[1:]
	}
	if len(l.calls) == 0 {
		delete(r.pipelines, l.pipelineKey)
		return
	}
	l.waitSince = time.Now()
	if l.stalled && (l.probed || !l.calls[0].attempts.unanswered) {
		l.stalled, l.probed = !r.repeat(l.calls, l.waitSince), false
	}
}

// repeat sends the unfinished calls in order, and reports whether it sent all of them.
func (r *resender) repeat(calls []*call, now time.Time) bool {
	var previous uint64
	for _, c := range calls {
		a := c.attempts
		if a.finished {
			continue
		}
		if a.pipeline.failed() || c.isHopeless() || !c.canRepeat(now) || !r.send(c, previous, now) {
			return false
		}
		previous = a.pipeline.sequence
	}
	return true
}

// probe repeats the oldest call of each pipeline if that call was refused, or has been unanswered for
// its resendDelay. It reports whether a pipeline is stalled, and returns the calls that must fail.
func (r *resender) probe(now time.Time) (stalled bool, hopeless map[*call]error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.slotsFull, func(_ string, until time.Time) bool { return now.After(until) })
	hopeless = make(map[*call]error)
	for _, l := range r.pipelines {
		if oldest := l.calls[0].attempts; !oldest.unanswered || now.Sub(l.waitSince) >= resendDelay(oldest.msg) {
			l.stalled, l.waitSince = true, now
			l.probed = r.repeat(l.calls[:1], now) || l.probed
		}
		if l.stalled {
			stalled = true
			l.addHopeless(hopeless)
		}
	}
	return stalled, hopeless
}

func (l *pipeline) addHopeless(to map[*call]error) {
	for _, c := range l.calls {
		if !c.attempts.finished && c.isHopeless() {
			if to[c] = c.attempts.refusal; to[c] == nil {
				to[c] = errNotSent
			}
		}
	}
}

// connectionLost stalls all pipelines. It returns the calls whose result can no longer be determined.
func (r *resender) connectionLost(now time.Time) (lost []*call) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, l := range r.pipelines {
		l.stalled, l.waitSince = true, time.Time{}
		lost = append(lost, l.calls...)
	}
	for _, c := range lost {
		c.attempts.wasCutOff = c.attempts.maybeStored || c.attempts.unanswered
	}
	return slices.DeleteFunc(lost, func(c *call) bool { return c.canRepeat(now) })
}
