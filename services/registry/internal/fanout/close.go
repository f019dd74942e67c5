package fanout

import (
	"cmp"
	"context"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/internal/shardmap"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Broadcast sends an execution's close or reopen request to every router, retry and DLQ shard and
// sums the replies. It returns UNAVAILABLE or TIMEOUT if a shard has not confirmed it when ctx ends.
//
// A reopen request goes to the routers only after all other shards have confirmed it. Otherwise a router
// could confirm a message and hand it over to a shard that still drops the execution's messages. The sum
// for a reopen request covers only the routers.
func (c *Client) Broadcast(ctx context.Context, q protocol.CloseRequest) (protocol.CloseReply, error) {
	if q.State != protocol.ExecutionOpen {
		return c.broadcastTo(ctx, q, "router", "retry", "dlq")
	}
	if _, err := c.broadcastTo(ctx, q, "retry", "dlq"); err != nil {
		return protocol.CloseReply{}, err
	}
	return c.broadcastTo(ctx, q, "router")
}

// broadcastTo sends q to all shards of the given services concurrently and sums the replies.
func (c *Client) broadcastTo(ctx context.Context, q protocol.CloseRequest, services ...string) (sum protocol.CloseReply, err error) {
	var subjects []string
	for _, service := range services {
		n, err := c.shardCount(ctx, service)
		if err != nil {
			return protocol.CloseReply{}, err
		}
		for i := range n {
			subjects = append(subjects, shardSubjects[service]+shardmap.Name(service, i)+"."+protocol.VerbClose)
		}
	}
	var mu sync.Mutex
	group, ctx := errgroup.WithContext(ctx)
	for _, subject := range subjects {
		group.Go(func() error {
			r, err := c.sendClose(ctx, subject, q)
			mu.Lock()
			defer mu.Unlock()
			sum.Live += r.Live
			sum.Queues += r.Queues
			sum.Arrived += r.Arrived
			sum.Epoch += r.Epoch
			sum.PartialReason = cmp.Or(sum.PartialReason, r.PartialReason)
			return err
		})
	}
	err = group.Wait() // sum is complete only after Wait has returned
	return sum, err
}

// sendClose sends q, which is idempotent, to one shard. It sends q again while the shard has no owner
// (UNAVAILABLE), and if the shard changes its owner before the commit (TIMEOUT).
func (c *Client) sendClose(ctx context.Context, subject string, q protocol.CloseRequest) (r protocol.CloseReply, err error) {
	for {
		r, err = mesh.Request[protocol.CloseReply](ctx, c.nc, subject, q)
		code := protocol.CodeOf(err)
		if code != protocol.CodeUnavailable && code != protocol.CodeTimeout || !mesh.Sleep(ctx, retryInterval) {
			return r, err
		}
	}
}
