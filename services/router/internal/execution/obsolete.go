package execution

import (
	"cmp"
	"context"
	"errors"

	"github.com/waybill-mq/waybill/services/router/broker/driver"
	"github.com/waybill-mq/waybill/services/router/internal/execution/item"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// A crash between the write of a dead letter and the commit of its failure repeats the attempt. If that succeeds or is
// skipped, the broker has one dead letter too many, which must not fail the execution.

// hasUncheckedDeadLetters reports whether only dead letters without a failed item keep r from succeeding, and
// deleteObsolete has not looked at them yet.
func (r *run) hasUncheckedDeadLetters(c *snapshot) bool {
	total := c.total()
	return c.isTracked && c.isIdle() && r.isClosed() && total.Failed == 0 && total.Dead > total.Skipped && total.Dead != r.checkedDeadLetters
}

// deleteObsolete deletes the obsolete and repeated dead letters of r from its brokers, and checks r again.
func (cl *cleaner) deleteObsolete(r *run, c *snapshot) {
	t := cl.table
	var deleted int64
	var err error
	t.checks.query(r, func(ctx context.Context) {
		for _, route := range c.routes {
			for i := 0; i < len(route.brokers) && route.Dead > route.Skipped; i++ {
				result, visitErr := cl.visitObsolete(ctx, route.brokers[i], route.name)
				deleted, err = deleted+result.Changed, cmp.Or(err, visitErr)
			}
		}
	}, func() {
		if deleted == 0 && (err == nil || errors.Is(err, context.DeadlineExceeded)) { // a crash leaves too few for a timeout
			r.checkedDeadLetters = c.total().Dead
		}
		t.checks.later(r, pollInterval)
	})
}

func (cl *cleaner) visitObsolete(ctx context.Context, rq queue.RemoteQueue, name string) (driver.VisitResult, error) {
	t := cl.table
	seen := make(map[uint64]bool)
	return rq.Visit(ctx, driver.Visit{Decide: func(letter *driver.StoredMessage) driver.Action {
		m, state := letter.Message, item.DeadLetterUnknown
		err := t.Shard.Call(ctx, func(done func()) {
			state = t.Items.Remote.StateOf(name, m)
			t.Ledger.AfterCommit(done)
		})
		if err == nil && (state == item.DeadLetterObsolete || state == item.DeadLetterCurrent && seen[m.Number]) {
			return driver.Discard
		}
		seen[m.Number] = m.Number != 0
		return driver.Keep
	}})
}
