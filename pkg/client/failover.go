package client

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// clusterTimeout replaces defaultRequestTimeout on a cluster, for operations that outlast a
	// failover. The failure of a node stalls the mesh for up to 15 s.
	clusterTimeout = 25 * time.Second
	// repeatInterval is how long a request waits for its reply before a copy is sent.
	repeatInterval = 2 * time.Second
	// repeatDelay is the pause before a request is repeated after UNAVAILABLE or TIMEOUT.
	repeatDelay = 250 * time.Millisecond
)

type noRepeatsKey struct{}

// withoutRepeats makes Client.request send only one copy, for a caller that has its own backoff.
func withoutRepeats(ctx context.Context) context.Context {
	return context.WithValue(ctx, noRepeatsKey{}, true)
}

// failoverTimeout returns the default timeout of operations that are retried during a failover.
func (c *Client) failoverTimeout() time.Duration {
	if c.clustered {
		return clusterTimeout
	}
	return defaultRequestTimeout
}

// withFailoverTimeout applies failoverTimeout to ctx if ctx has no deadline.
func (c *Client) withFailoverTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return withDefaultTimeout(ctx, c.failoverTimeout())
}

// withOutageCause adds the reason that the mesh stores no messages, if one is known, to an UNAVAILABLE or
// TIMEOUT error. It returns other errors unchanged.
func (c *Client) withOutageCause(err error) error {
	if !isTransient(err) {
		return err
	}
	cause := c.shards.outage()
	if cause == "" && c.node.Isolated() {
		cause = "no quorum: the NATS node reaches at most half of its cluster (check `waybill cluster status`)"
	}
	if cause == "" {
		return err
	}
	e := protocol.AsError(err)
	return protocol.Errorf(e.Code, "%s; %s", cause, e.Message)
}

// isTransient reports whether err may be caused by a failover.
func isTransient(err error) bool {
	code := protocol.CodeOf(err)
	return code == protocol.CodeUnavailable || code == protocol.CodeTimeout
}

// repeatRequest calls send until a call returns an error that retries rejects, or none, or until ctx ends.
// A request to a hung node or instance gets no reply, so a call is also repeated after interval. It is not
// canceled, because the service may only be slow. send must return when its context ends.
func repeatRequest(ctx context.Context, interval time.Duration, retries func(error) bool, send func(context.Context) (*nats.Msg, error)) (*nats.Msg, error) {
	type result struct {
		reply *nats.Msg
		err   error
	}
	var calls sync.WaitGroup
	defer calls.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results, next := make(chan result), time.NewTimer(0)
	defer next.Stop()
	var last error = protocol.Errorf(protocol.CodeTimeout, "the request timed out and may have taken effect (check `waybill cluster status`)")
	for {
		select {
		case <-next.C:
			next.Reset(interval)
			calls.Go(func() {
				reply, err := send(ctx)
				select {
				case results <- result{reply, err}:
				case <-ctx.Done():
				}
			})
		case r := <-results:
			if !retries(r.err) || errors.Is(r.err, errClosed()) {
				return r.reply, r.err
			}
			last = r.err
			next.Reset(repeatDelay)
		case <-ctx.Done():
			if errors.Is(ctx.Err(), context.Canceled) {
				return nil, ctx.Err()
			}
			return nil, last
		}
	}
}
