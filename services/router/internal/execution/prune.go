package execution

import (
	"context"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
)

// Prune ends the retention of the applications' summaries in the ledger of t that have ended before a time in Unix milliseconds.
// It returns their number. It must not be called on the shard's goroutine.
func Prune(ctx context.Context, t *Table, applications wire.Applications, before int64) (n int64, _ error) {
	err := shardhost.Scan(ctx, t.exec, t.retention.of(applications), func(s *summary) bool {
		if s.share != nil && s.ended < before {
			r := t.lookup(s.execution())
			r.RetentionMs = 1 // so that the shard's next owner evicts it too
			t.put(r)
			t.retention.deletePayloads(s)
			n++
		}
		return true
	})
	return n, err
}
