package admin

import (
	"context"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Storage describes the streams that store messages. It works while any one service is running.
func (c *Client) Storage(ctx context.Context, q protocol.StorageRequest) (protocol.Storage, error) {
	return mesh.Query[protocol.Storage](ctx, c.nc, protocol.SubjectStorage, q)
}
