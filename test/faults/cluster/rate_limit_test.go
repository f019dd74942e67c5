//go:build integration

package cluster_test

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/pkg/client"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/test/harness"
)

// limitedQueue records when the handlers of a rate-limited queue start. The queue never runs empty, and has
// one delivery in flight at a time.
type limitedQueue struct {
	execution string
	limit     protocol.RateLimit

	mu     sync.Mutex
	starts []time.Time
}

func (q *limitedQueue) handlerStarts() []time.Time {
	q.mu.Lock()
	defer q.mu.Unlock()
	return slices.Clone(q.starts)
}

// handle returns a handler that records its start and publishes the next message to a route.
func (q *limitedQueue) handle(c *client.Client, route string) client.Handler {
	return func(ctx context.Context, _ *client.Delivery) error {
		q.mu.Lock()
		q.starts = append(q.starts, time.Now())
		q.mu.Unlock()
		_, err := c.Publish(ctx, client.Queue(q.execution, route), nil)
		return err
	}
}

// startLimitedRoutes starts one queue with a limit across executions on each router shard. The next shard issues its permits.
func startLimitedRoutes(t *testing.T, c *client.Client, prefix string, limit protocol.RateLimit, perGroup bool) []*limitedQueue {
	t.Helper()
	keyPrefix, option := "*/", client.RateLimit(limit)
	if perGroup {
		keyPrefix, option = "groups/", client.GroupRateLimit(limit)
	}
	queues := make([]*limitedQueue, harness.RouterShards)
	for shard := range queues {
		q, route := &limitedQueue{execution: harness.ExecutionInShard(prefix, shard), limit: limit}, prefix
		queues[shard] = q
		for i := 0; shardmap.Index(keyPrefix+route, len(queues)) != (shard+1)%len(queues); i++ {
			route = prefix + strconv.Itoa(i)
		}
		if _, err := c.Define(t.Context(), "*/"+route, option); err != nil {
			t.Fatal(err)
		}
		harness.Work(t, c, q.execution, route, q.handle(c, route), client.Concurrency(1), client.MaxRetries(1000))
		if _, err := c.Publish(t.Context(), client.Queue(q.execution, route), nil); err != nil {
			t.Fatal(err)
		}
	}
	return queues
}

// startLimitedQueues starts one queue on each router shard, so that every node owns some.
func startLimitedQueues(t *testing.T, c *client.Client, prefix string, limit protocol.RateLimit, opts ...client.WorkOption) []*limitedQueue {
	t.Helper()
	queues := make([]*limitedQueue, harness.RouterShards)
	for shard := range queues {
		q := &limitedQueue{execution: harness.ExecutionInShard(prefix, shard), limit: limit}
		queues[shard] = q
		harness.Work(t, c, q.execution, "r", q.handle(c, "r"), append(opts, client.Concurrency(1), client.MaxRetries(1000))...)
	}
	for _, q := range queues {
		if _, err := c.Publish(t.Context(), client.Queue(q.execution, "r"), nil); err != nil {
			t.Fatal(err)
		}
	}
	return queues
}

// startRateLimits starts rate-limited queues. The returned function waits until every shard delivers again
// after a fault, and then checks that no limit was exceeded. The hourly limits detect a new shard owner that
// starts with a fresh allowance, which a failover of several seconds would hide from a shorter limit.
func startRateLimits(t *testing.T, c *client.Client) (check func()) {
	t.Helper()
	hourly := slices.Concat(
		startLimitedQueues(t, c, "hourly", "1/1h", client.RateLimit("1/1h")),
		startLimitedQueues(t, c, "hourly-groups", "1/1h", client.FIFO(), client.GroupRateLimit("1/1h")),
		startLimitedRoutes(t, c, "hourly-routes", "1/1h", false),
		startLimitedRoutes(t, c, "hourly-tenants", "1/1h", true),
	)
	flowing := startLimitedQueues(t, c, "flowing", "2/1s", client.RateLimit("2/1s"))
	flowing = slices.Concat(flowing, startLimitedRoutes(t, c, "flowing-routes", "2/1s", false), startLimitedRoutes(t, c, "flowing-tenants", "2/1s", true))
	awaitDeliveries := func(n int) {
		t.Helper()
		after := time.Now()
		for _, q := range flowing {
			harness.Await(t, "rate-limited queue "+q.execution+" delivers", func() bool {
				starts := q.handlerStarts()
				return len(starts) >= n && starts[len(starts)-n].After(after)
			})
		}
	}
	awaitDeliveries(1)
	return func() {
		t.Helper()
		awaitDeliveries(4)
		for _, q := range hourly {
			if got := len(q.handlerStarts()); got > 1 {
				t.Errorf("queue %s: got %d deliveries, want at most %s", q.execution, got, q.limit)
			}
		}
		for _, q := range flowing {
			// A delivery begins after the previous handler has started, and before its own handler. Any
			// count+2 handler starts therefore enclose count+1 deliveries, however late the handlers run.
			count, period, _ := q.limit.Parse()
			starts := q.handlerStarts()
			for i := count + 1; i < len(starts); i++ {
				if got := starts[i].Sub(starts[i-count-1]); got < period {
					t.Errorf("queue %s: got %d deliveries within %v, want at most %s", q.execution, count+1, got, q.limit)
				}
			}
		}
	}
}
