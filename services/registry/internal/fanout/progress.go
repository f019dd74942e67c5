package fanout

import (
	"cmp"
	"context"
	"fmt"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/progress"
	"github.com/waybill-mq/waybill/internal/shard/shardmap"
	"github.com/waybill-mq/waybill/internal/storage/layout"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Progress returns the sum of the reports of all router, retry and DLQ shards on an execution. If a shard
// does not report, the sum has a PartialReason.
func (c *Client) Progress(ctx context.Context, execution string) (sum progress.Report) {
	shards, lookupErr := c.allShards(ctx, layout.ShardedServices()...)
	reports, err := mesh.FanOut(shards, func(shard string) (progress.Report, error) {
		report, err := mesh.Query[progress.Report](ctx, c.nc, wire.OwnerSubject(shard, progress.Verb), progress.Request{Execution: execution})
		if err != nil {
			err = fmt.Errorf("shard %s of the %s service is unavailable: %s", shard, shardmap.ServiceOf(shard), protocol.AsError(err).Message)
		}
		return report, err
	})
	for i := range reports {
		sum.Add(&reports[i])
	}
	if err := cmp.Or(lookupErr, err); err != nil {
		sum.PartialReason = protocol.AsError(err).Message
	}
	return sum
}
