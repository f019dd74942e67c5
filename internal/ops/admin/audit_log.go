package admin

import (
	"cmp"
	"context"
	"math"

	"github.com/nats-io/nats.go"

	"github.com/waybill-mq/waybill/internal/wire"
)

// AuditLogEntries returns the newest q.Limit entries that match q, or all if q.Limit is 0. It reads
// as many pages as necessary. The result's Next is not 0 if there are older matches.
func AuditLogEntries(ctx context.Context, nc *nats.Conn, q wire.AuditLogRequest) (wire.AuditLogPage, error) {
	all, limit := wire.AuditLogPage{Entries: []wire.AuditLogEntry{}}, cmp.Or(q.Limit, math.MaxInt)
	for {
		q.Limit = min(limit-len(all.Entries), wire.MaxAuditLogPage)
		page, err := requestPage(ctx, nc, wire.OpAuditLog, q)
		if err != nil {
			return wire.AuditLogPage{}, err
		}
		all.Entries, all.Next, q.Before = append(all.Entries, page.Entries...), page.Next, page.Next
		if page.Next == 0 || len(all.Entries) >= limit {
			return all, nil
		}
	}
}
