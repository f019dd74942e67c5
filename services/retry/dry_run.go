package retry

import (
	"cmp"
	"context"
	"iter"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/shard/snapshot"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

func (s *Service) checkSnapshot(ctx context.Context, q *wire.DelayedOpRequest, scope snapshot.Scope) error {
	if q.MessageID != "" && (q.DryRun || q.Snapshot != "") {
		return protocol.Errorf(protocol.CodeInvalidArgs, "dry_run and snapshot cannot be combined with message_id, and nothing was changed: select a queue, a topic, an execution or all")
	}
	return scope.Check(ctx, s.host.Conn, s.host.Require, q.DryRun, q.Snapshot)
}

// dryRun counts the selected delayed messages on all shards, and returns their snapshot.
func (s *Service) dryRun(ctx context.Context, q wire.DelayedOpRequest, batch shardhost.AdminBatch) (reply wire.DelayedOpReply, _ error) {
	if err := s.checkRemote(ctx, batch.Action, q); err != nil {
		return reply, err
	}
	paused, pausedErr := s.applyToPaused(ctx, batch)
	results, err := mesh.FanOut(s.host.Names(), func(name string) (shardhost.AdminBatchResult, error) {
		return shardhost.SendRequest(ctx, s.host, name, opRPC, batch)
	})
	if err := cmp.Or(err, pausedErr); err != nil {
		return reply, err
	}
	results = append(results, paused...)
	parts := make([]string, len(results))
	for i, r := range results {
		parts[i] = r.Snapshot
	}
	reply.Count = totalOf(results)
	reply.Snapshot, err = batch.Scope().Merge(ctx, s.host.Conn, parts)
	return reply, err
}

// count returns the number and the snapshot of one shard's selected messages.
func (s *selection) count(ctx context.Context, exec shardhost.Executor, candidates iter.Seq[*ledger.Entry]) (result shardhost.AdminBatchResult, err error) {
	err = shardhost.Scan(ctx, exec, candidates, func(e *ledger.Entry) bool {
		if s.matches(e) {
			result.Count++
		}
		return true
	})
	if err == nil && result.Count > 0 {
		result.Snapshot, err = s.Scope().Encode(snapshot.Set{s.shard: snapshot.Through(s.Until)})
	}
	return result, err
}
