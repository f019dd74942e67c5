package client

import (
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// repeatFirst and repeatMost are the pauses before a publish is repeated that
	// the mesh could not take.
	repeatFirst = 20 * time.Millisecond
	repeatMost  = time.Second
	// resendInterval is how long a request waits for its reply before it is sent
	// again. The router that received it may be dead or frozen.
	resendInterval = 2 * time.Second
)

// repeating is one message on its way, however often.
type repeating struct {
	c       *Client
	m       Message
	own     bool // the DedupID is the client's
	until   time.Time
	wait    time.Duration // before the next try
	unknown bool          // a try may have been stored
}

// repeat publishes until something is known for good, or ctx ends. However often
// that is, it is one span: a try that was not answered in time may be the one that
// was stored, and what follows in the trace is below that.
func (c *Client) repeat(ctx context.Context, m Message) (*Receipt, error) {
	ctx, span := c.tracePublish(ctx, &m)
	receipt, err := c.repeatTraced(ctx, m)
	endPublish(span, receipt, err)
	return receipt, err
}

func (c *Client) repeatTraced(ctx context.Context, m Message) (*Receipt, error) {
	r := repeating{c: c, m: m, own: m.DedupID == "", wait: repeatFirst}
	if r.own {
		r.m.DedupID = c.sender.nextID()
	}
	var given bool
	if r.until, given = ctx.Deadline(); !given {
		r.until = time.Now().Add(answerTimeout)
	}
	for {
		receipt, err := r.try(ctx)
		if err == nil {
			receipt.Duplicate = receipt.Duplicate && !r.own
			return receipt, nil
		}
		if err = c.unserved(ctx, m.To, err); !r.again(ctx, err) {
			return nil, r.end(ctx, err)
		}
	}
}

// try publishes the message and waits for one reply.
func (r *repeating) try(ctx context.Context) (*Receipt, error) {
	ctx, cancel := context.WithDeadline(ctx, r.until)
	defer cancel()
	sender := r.c.sender
	f := &Future{done: make(chan struct{})}
	c, msg, err := sender.call(ctx, sender.unordered, &r.m, nil, f.resolve)
	if err != nil {
		return nil, err
	}
	f.call = c
	resent := r.m.DedupID != "" && r.resend(ctx, f, msg)
	receipt, err := sender.waitOrForget(ctx, f)
	if err != nil && (resent || protocol.CodeOf(err) == protocol.CodeTimeout || protocol.CodeOf(err) == "") {
		r.unknown = true
		if limit := c.since.Add(protocol.PublishRetryWindow); limit.Before(r.until) {
			r.until = limit
		}
	}
	return receipt, err
}

// resend sends msg again until f resolves or ctx ends, and reports whether it sent
// any copy. The copies share a reply subject: a new owner gets one soon after a
// failover, and a slow owner's reply to the first still counts.
func (r *repeating) resend(ctx context.Context, f *Future, msg *nats.Msg) (resent bool) {
	tick := time.NewTicker(resendInterval)
	defer tick.Stop()
	for {
		select {
		case <-f.done:
			return resent
		case <-ctx.Done():
			return resent
		case <-tick.C:
			resent = r.c.nc.PublishMsg(msg) == nil || resent
		}
	}
}

// again says whether there is to be another try, and waits until it is time.
func (r *repeating) again(ctx context.Context, err error) bool {
	if ctx.Err() != nil || !time.Now().Before(r.until) || r.c.open() != nil {
		return false
	}
	switch protocol.CodeOf(err) {
	case protocol.CodeTimeout, protocol.CodeUnavailable:
		if time.Until(r.until) <= r.wait {
			return false // before its answer the time would be over
		}
		pause(ctx, r.wait)
		r.wait = min(2*r.wait, repeatMost)
		return true
	case protocol.CodeLimitExceeded:
		// More ids than the mesh remembers: without one it is tried once.
		again := r.own && !r.unknown && r.m.DedupID != ""
		r.m.DedupID = ""
		return again
	default:
		return false
	}
}

// end is how it ends in vain: if any try may have been stored, it says so.
func (r *repeating) end(ctx context.Context, last error) error {
	switch {
	case errors.Is(ctx.Err(), context.Canceled):
		return ctx.Err()
	case r.unknown:
		return protocol.Errorf(protocol.CodeTimeout, "no answer to the publish in time: %s", unknownOutcome)
	default:
		return last
	}
}

// pause waits, at most until ctx ends.
func pause(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
	}
}

// nextID is a DedupID that nobody else has: the sender's inbox with a number.
func (p *Publisher) nextID() string {
	return p.inbox + strconv.FormatUint(p.ids.Add(1), 36)
}
