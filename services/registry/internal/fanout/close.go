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
func (c *Client) Broadcast(ctx context.Context, q protocol.CloseRequest) (sum protocol.CloseReply, err error) {
	var subjects []string
	for service, prefix := range shardSubjects {
		n, err := c.shardCount(ctx, service)
		if err != nil {
			return protocol.CloseReply{}, err
		}
		for i := range n {
			subjects = append(subjects, prefix+shardmap.Name(service, i)+"."+protocol.VerbClose)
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
