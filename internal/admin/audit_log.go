package admin

import (
	"context"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// AuditLog returns one page of the log of administrative changes, newest first.
func (c *Client) AuditLog(ctx context.Context, q protocol.AuditLogRequest) (protocol.AuditLogPage, error) {
	return mesh.Request[protocol.AuditLogPage](ctx, c.nc, protocol.SubjectAuditLog, q)
}
