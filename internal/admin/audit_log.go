package admin

import (
	"cmp"
	"context"
	"math"

	"github.com/waybill-mq/waybill/internal/mesh"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// AuditLog returns one page of the log of administrative changes, newest first.
func (c *Client) AuditLog(ctx context.Context, q protocol.AuditLogRequest) (protocol.AuditLogPage, error) {
	return mesh.Query[protocol.AuditLogPage](ctx, c.nc, protocol.SubjectAuditLog, q)
}

// AuditLogEntries returns the newest q.Limit entries that match q, or all if q.Limit is 0. It reads
// as many pages as necessary. The result's Next is not 0 if there are older matches.
func (c *Client) AuditLogEntries(ctx context.Context, q protocol.AuditLogRequest) (protocol.AuditLogPage, error) {
	all, limit := protocol.AuditLogPage{Entries: []protocol.AuditLogEntry{}}, cmp.Or(q.Limit, math.MaxInt)
	for {
		q.Limit = min(limit-len(all.Entries), protocol.MaxAuditLogPage)
		page, err := c.AuditLog(ctx, q)
		if err != nil {
			return protocol.AuditLogPage{}, err
		}
		all.Entries, all.Next, q.Before = append(all.Entries, page.Entries...), page.Next, page.Next
		if page.Next == 0 || len(all.Entries) >= limit {
			return all, nil
		}
	}
}
