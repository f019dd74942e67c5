package client

import (
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

const (
	// minPublishBackoff and maxPublishBackoff bound the delay between attempts to publish.
	minPublishBackoff = 20 * time.Millisecond
	maxPublishBackoff = 500 * time.Millisecond
	// resendInterval is how long a request waits for its reply before it is sent
	// again. The router that received it may be dead or frozen.
	resendInterval = time.Second
)

// resendDelay returns how long a publish waits for its reply before it is sent again. Large messages wait longer,
// because their copies would take most of the capacity of a mesh that is merely overloaded.
func resendDelay(msg *nats.Msg) time.Duration {
	const bytesPerInterval, maxIntervals = 256 << 10, 4
	return resendInterval * time.Duration(min(1+len(msg.Data)/bytesPerInterval, maxIntervals))
}

// publishRetry holds the retry state of one Client.Publish call.
type publishRetry struct {
	c           *Client
	m           Message
	from        *producer
	slot        clientwire.PublishSlot // zero if m has a DedupID, or if the router had no room for the slot
	deadline    time.Time
	backoff     time.Duration // delay before the next attempt
	maybeStored bool          // an attempt had an unknown result
}

// publishWithRetry publishes m until it succeeds, fails permanently or runs out of time. All
// attempts share one trace span, so that the message's later spans have the right parent whichever
// attempt was stored.
func (c *Client) publishWithRetry(ctx context.Context, from *producer, m Message) (receipt *Receipt, err error) {
	ctx, span := c.tracePublish(ctx, &m)
	defer func() { endPublish(span, receipt, err) }()
	r := publishRetry{c: c, m: m, from: from, backoff: minPublishBackoff}
	if m.DedupID == "" {
		r.slot = c.publishSlots.acquire()
		defer c.publishSlots.release(r.slot)
	}
	var isSet bool
	if r.deadline, isSet = ctx.Deadline(); !isSet {
		r.deadline = time.Now().Add(c.failoverTimeout())
	}
	for {
		receipt, err := r.attempt(ctx)
		if err == nil {
			return receipt, nil
		}
		if !r.shouldRetry(ctx, err) {
			return nil, c.withOutageCause(r.finalError(ctx, err))
		}
	}
}

// isDeduplicated reports whether a router would recognize a second attempt.
func (r *publishRetry) isDeduplicated() bool { return r.m.DedupID != "" || r.slot.Number != 0 }

// attempt publishes the message and waits for one reply.
func (r *publishRetry) attempt(ctx context.Context) (*Receipt, error) {
	ctx, cancel := context.WithDeadline(ctx, r.deadline)
	defer cancel()
	sender := r.c.sender
	f := &Future{done: make(chan struct{})}
	c, msg, err := sender.call(ctx, r.from, &r.m, r.slot, nil, f.resolve)
	if err != nil {
		return nil, err
	}
	f.call = c
	resent := r.isDeduplicated() && r.resend(ctx, f, msg)
	receipt, err := sender.waitOrAbandon(ctx, f)
	if protocol.CodeOf(err) == protocol.CodeForbidden && c.denied {
		return nil, err // NATS has denied the copies too, because they were sent on the same connection
	}
	if err != nil && (resent || protocol.CodeOf(err) == protocol.CodeTimeout || protocol.CodeOf(err) == "") {
		r.maybeStored = true
		if limit := c.since.Add(clientwire.PublishRetryWindow); limit.Before(r.deadline) {
			r.deadline = limit
		}
	}
	return receipt, err
}

// resend sends msg again every resendDelay until f resolves or ctx ends, and reports whether it
// resent at all. Resending reaches the shard's new owner soon after a failover. All sends use the
// same reply subject, so a slow reply to the first one is still accepted.
func (r *publishRetry) resend(ctx context.Context, f *Future, msg *nats.Msg) (resent bool) {
	tick := time.NewTicker(resendDelay(msg))
	defer tick.Stop()
	for {
		select {
		case <-f.done:
			return resent
		case <-ctx.Done():
			return resent
		case <-tick.C:
			resent = r.c.nc.PublishMsg(msg) == nil || resent
			r.c.shards.poll(ctx)
		}
	}
}

// shouldRetry reports whether to make another attempt after err. It sleeps for the backoff before
// returning true.
func (r *publishRetry) shouldRetry(ctx context.Context, err error) bool {
	if ctx.Err() != nil || !time.Now().Before(r.deadline) || r.c.checkOpen() != nil {
		return false
	}
	switch protocol.CodeOf(err) {
	case protocol.CodeTimeout, protocol.CodeUnavailable:
		if r.maybeStored && !r.isDeduplicated() {
			return false // another attempt could store a second copy
		}
		if time.Until(r.deadline) <= r.backoff {
			return false // the deadline would pass during the backoff
		}
		r.backoff = backOff(ctx, r.backoff, maxPublishBackoff)
		return time.Now().Before(r.deadline) // a late attempt would replace err with TIMEOUT
	case protocol.CodeLimitExceeded:
		// The shard may have no room for another publish slot. Try once more without it.
		again := r.slot.Number != 0 && !r.maybeStored
		r.slot = clientwire.PublishSlot{}
		return again
	default:
		return false
	}
}

// finalError returns the error after the last attempt. It is TIMEOUT if any attempt may have been
// stored.
func (r *publishRetry) finalError(ctx context.Context, last error) error {
	switch {
	case errors.Is(ctx.Err(), context.Canceled):
		return ctx.Err()
	case r.maybeStored && protocol.CodeOf(last) != "" && !isTransient(last):
		return protocol.Errorf(protocol.CodeTimeout, "publish failed (%v) after an attempt without a result: %s", last, unknownOutcome)
	case r.maybeStored:
		return protocol.Errorf(protocol.CodeTimeout, "publish timed out: %s", unknownOutcome)
	default:
		return last
	}
}

// nextID returns a globally unique id made of the publisher's inbox and a counter.
func (p *Publisher) nextID() string { return p.nextIDWith(p.c.inboxSuffix) }

// nextIDWith is like nextID, but puts suffix after the inbox in place of the client's name. The
// suffix must start and end with a dot.
func (p *Publisher) nextIDWith(suffix string) string {
	return p.inbox + suffix + strconv.FormatUint(p.ids.Add(1), 36)
}
