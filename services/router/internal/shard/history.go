package shard

import (
	"cmp"
	"context"
	"math"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/storage/history"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/delivery/result"
	"github.com/waybill-mq/waybill/services/router/internal/execution"
)

// Preloaded indexes the history of a shard that this router expects to acquire.
func Preloaded(p *ledger.Preload) { p.OwnerState = history.NewCatalog(p.AllMetadata()) }

// openHistory must precede the opening of the executions and the results.
func (sh *shard) openHistory() {
	sh.history = history.Archive{
		Conn: sh.env.Conn, Ledger: sh.ledger, Loop: sh.handle, Log: sh.env.Log, Now: func() int64 { return sh.clock.Wall / int64(time.Millisecond) },
		Load: func(entries []*ledger.Entry, got func(int, *ledger.Entry, *message.Message, message.Meta, error), done func()) {
			sh.reader.Load(sh.ledger, entries, got, done)
		},
	}
	sh.history.Open(sh.handle.catalog)
	sh.handle.catalog = nil
}

// tickHistory deletes expired history, and publishes the usage of the rest.
func (sh *shard) tickHistory() {
	sh.history.Expire()
	usage := sh.history.Usage().Add(sh.executions.SummaryUsage()).Add(sh.results.Usage())
	sh.env.Limits.SetHistory(&sh.historyUsage, usage)
}

func (sh *shard) nextHistoryExpiry() int64 {
	if at := sh.history.NextExpiry(); at != math.MaxInt64 {
		return sh.clock.Now + at*int64(time.Millisecond) - sh.clock.Wall
	}
	return clock.Never
}

// Prune serves wire.VerbPrune.
func (o *Handle) Prune(ctx context.Context, q wire.PruneRequest) (wire.PruneReply, error) {
	sh, before := o.shard, meshtime.Now().UnixMilli()-q.OlderThanMs+1
	// The ledger comes first, because its items can move to the history meanwhile.
	executions, errExecutions := execution.Prune(ctx, &sh.executions, q.Applications, before)
	results, errResults := result.Prune(ctx, o.Exec, &sh.results, q.Applications, before)
	reply, err := wire.PruneReply{Executions: executions, Results: results}, cmp.Or(errExecutions, errResults)
	for hasMore := true; hasMore && err == nil; {
		var step history.Pruned
		if err = o.Commit(ctx, func() error {
			step = sh.history.Prune(q.Applications, before, execution.MinRetention)
			return nil
		}); err == nil {
			reply.Executions, reply.Results, hasMore = reply.Executions+step.Executions, reply.Results+step.Results, step.HasMore
		}
	}
	return reply, err
}
