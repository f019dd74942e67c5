package admin

import (
	"context"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Config returns a revision of the mesh's configuration, by default the current one. Secrets are
// not masked.
func (c *Client) Config(ctx context.Context, q protocol.ConfigRequest) (protocol.StoredConfig, error) {
	return mesh.Query[protocol.StoredConfig](ctx, c.nc, protocol.SubjectConfig, q)
}

// EditConfig validates a configuration change and, unless q.Check is set, applies it.
func (c *Client) EditConfig(ctx context.Context, q protocol.ConfigEdit) (protocol.ConfigEditReply, error) {
	return mesh.Request[protocol.ConfigEditReply](ctx, c.nc, protocol.SubjectConfigEdit, q)
}

// ConfigHistory returns the most recent revisions of the configuration.
func (c *Client) ConfigHistory(ctx context.Context, q protocol.ConfigHistoryRequest) (protocol.ConfigHistory, error) {
	return mesh.Query[protocol.ConfigHistory](ctx, c.nc, protocol.SubjectConfigHistory, q)
}
