// Package fanout sends the registry's changes and queries to the shards that they concern and
// collects the replies.
package fanout

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/waybill-mq/waybill/internal/layout"
	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/shardmap"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	attemptTimeout = time.Second           // limits one request to a router shard
	retryInterval  = 50 * time.Millisecond // pause before a request is repeated
)

// Client sends requests to shard owners. It is safe for concurrent use.
type Client struct {
	nc *nats.Conn
	js jetstream.JetStream

	mu          sync.Mutex
	shardCounts map[string]int // by service; a count never changes once the service has started
}

// New returns a client that uses the connection of js.
func New(js jetstream.JetStream) *Client {
	return &Client{nc: js.Conn(), js: js, shardCounts: map[string]int{}}
}

// RouterStream returns the configuration of the routers' first stream, or nil if no router has ever
// started.
func (c *Client) RouterStream(ctx context.Context) (*jetstream.StreamConfig, error) {
	stream, err := c.js.Stream(ctx, shardmap.StreamName("router", 0))
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		return nil, nil //nolint:nilnil // a missing stream is not an error
	}
	if err != nil {
		return nil, unavailable(err)
	}
	return &stream.CachedInfo().Config, nil
}

func unavailable(err error) error {
	return protocol.Errorf(protocol.CodeUnavailable, "failed to look up the shards (%v): check that NATS is running with JetStream, and try again", err)
}

// routerShard returns the name of the router shard that owns a queue.
func routerShard(queue string, total int) string {
	return shardmap.Name("router", shardmap.Index(queue, total))
}

func routerSubject(shard, verb string) string {
	return protocol.SubjectRouterShard + shard + "." + verb
}

// shardCount returns the number of shards of a service, or 0 if the service has never started.
func (c *Client) shardCount(ctx context.Context, service string) (int, error) {
	c.mu.Lock()
	n := c.shardCounts[service]
	c.mu.Unlock()
	if n > 0 {
		return n, nil
	}
	n, err := layout.ShardCount(ctx, c.js, service)
	if protocol.CodeOf(err) == protocol.CodeNotFound {
		return 0, nil
	}
	if err != nil {
		return 0, unavailable(err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.shardCounts[service] = n
	return n, nil
}

// awaitShardCount returns the number of router shards. It waits for the first router to start if
// necessary.
func (c *Client) awaitShardCount(ctx context.Context) (int, error) {
	total, err := c.shardCount(ctx, "router")
	for total == 0 && err == nil {
		if !mesh.Sleep(ctx, retryInterval) {
			return 0, protocol.Errorf(protocol.CodeUnavailable, "no router has started yet: topics, named queues and priorities require a router")
		}
		total, err = c.shardCount(ctx, "router")
	}
	return total, err
}

// untilConfirmed repeats send while it returns UNAVAILABLE or TIMEOUT, because a shard has no owner
// during a failover.
func untilConfirmed(ctx context.Context, shard string, send func(ctx context.Context) error) error {
	reason := "try again"
	for {
		attempt, cancel := context.WithTimeout(ctx, attemptTimeout)
		err := send(attempt)
		cancel()
		if protocol.CodeOf(err) == protocol.CodeUnavailable && !mesh.IsNoResponders(err) {
			reason = protocol.AsError(err).Message
		}
		switch code := protocol.CodeOf(err); {
		case err == nil:
			return nil
		case code != protocol.CodeUnavailable && code != protocol.CodeTimeout:
			return err
		case !mesh.Sleep(ctx, retryInterval):
			return protocol.Errorf(protocol.CodeUnavailable, "shard %s has not confirmed the change yet and will apply it later: %s", shard, reason)
		}
	}
}
