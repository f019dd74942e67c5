package admin

import (
	"context"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// UpgradeStatus returns the mesh's format level and the version of every instance. It takes 1 to 3 s.
func (c *Client) UpgradeStatus(ctx context.Context, q protocol.Empty) (protocol.UpgradeStatus, error) {
	return mesh.Query[protocol.UpgradeStatus](ctx, c.nc, protocol.SubjectUpgradeStatus, q)
}

// FinalizeUpgrade raises the mesh's format level to the highest one that a running instance supports. It
// is idempotent. It returns CONFLICT if another instance does not support that level or does not reply.
func (c *Client) FinalizeUpgrade(ctx context.Context, q protocol.FinalizeRequest) (protocol.FinalizeReply, error) {
	return mesh.Request[protocol.FinalizeReply](ctx, c.nc, protocol.SubjectUpgradeFinalize, q)
}
