package shardhost

import (
	"context"
	"encoding/json"
	"slices"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// HoldingsRequest returns the request with which the owner of an execution counts or removes its messages in a retry
// or DLQ shard. purge discards up to StepSize of an execution's messages that are not in a handover, and reports
// whether more may remain. leftovers counts the messages of a queue that other runs than the given one have left
// behind; see wire.HoldingsRequest.Run. isRedriving returns wire.HoldingsReply.IsRedriving.
func HoldingsRequest[O Owner[O]](
	purge func(owner O, execution string, run int64) bool, leftovers func(q *ledger.Queue, run int64) int64, isRedriving func(owner O, execution string) bool,
) Request[O, wire.HoldingsRequest, wire.HoldingsReply] {
	handle := func(ctx context.Context, shard *Shard[O], q wire.HoldingsRequest) (wire.HoldingsReply, error) {
		if err := scope.CheckExecution(q.Execution); err != nil {
			return wire.HoldingsReply{}, err
		}
		for mustCommit := q.Confirm || q.Purge || q.Forget; mustCommit; {
			result, err := AwaitResult(ctx, shard, func(owner O, reply func(AdminBatchResult, error)) {
				hasMore, err := changeHoldings(owner.Ledger(), q, func() bool { return purge(owner, q.Execution, q.Run) })
				if err != nil {
					reply(AdminBatchResult{}, err)
					return
				}
				b := &BatchTracker{Result: AdminBatchResult{More: hasMore}, Reply: func(r AdminBatchResult) { reply(r, nil) }}
				b.Stage(owner.Ledger().PutMetadata("barrier", nil, b) == nil)
				b.FinishStaging()
			})
			if err != nil {
				return wire.HoldingsReply{}, err
			}
			mustCommit = result.More
		}
		return Query(ctx, shard, func(owner O) wire.HoldingsReply {
			reply := holdingsOf(owner, q, leftovers)
			reply.IsRedriving = isRedriving(owner, q.Execution)
			return reply
		})
	}
	return Request[O, wire.HoldingsRequest, wire.HoldingsReply]{Verb: wire.VerbHoldings, Handle: handle}
}

func changeHoldings(l *ledger.Ledger, q wire.HoldingsRequest, purge func() bool) (hasMore bool, _ error) {
	if (q.Purge || q.Forget) && meshtime.Now().After(q.Expires) {
		return false, protocol.Errorf(protocol.CodeUnavailable, "the request expired in transit: if this persists, synchronize the clocks of the services")
	}
	queues := l.QueuesOf(q.Execution)
	if q.Purge && slices.ContainsFunc(queues, func(at *ledger.Queue) bool { return at.Live > 0 }) && purge() {
		return true, nil
	}
	if q.Forget {
		for _, at := range queues {
			l.DeleteQueue(at.Name)
		}
	}
	return false, nil
}

func holdingsOf[O Owner[O]](owner O, q wire.HoldingsRequest, leftovers func(*ledger.Queue, int64) int64) wire.HoldingsReply {
	reply := wire.HoldingsReply{Routes: map[string]wire.Holding{}}
	for _, at := range owner.Ledger().QueuesOf(q.Execution) {
		reply.Bytes += at.Bytes
		returning, c := owner.InHandover(at), at.Counters.All()
		if n := leftovers(at, q.Run); n > 0 { // the totals include the other runs
			if at.Live > n {
				reply.Routes[scope.Template(at.Name)] = wire.Holding{Stored: at.Live - returning - n, Returning: returning}
			}
			continue
		}
		reply.Routes[scope.Template(at.Name)] = wire.Holding{
			Stored: at.Live - returning, Returning: returning,
			Discarded: int64(c[ledger.Discarded]),
		}
	}
	return reply
}

// NotifyIfEmptied sends wire.VerbEmptied if c has discarded the last message of an execution's queue.
func (l *RouterShards) NotifyIfEmptied(c *ledger.Commit) {
	if c.Kind != ledger.KindSettle || l.conn == nil || !l.Known() {
		return
	}
	q := c.Entries[0].Queue
	if q.Live > 0 || scope.ExecutionOf(q.Name) == "" {
		return
	}
	if emptied := (emptiedQueue{q, c.Seq}); l.lastEmptied.Swap(emptied) != emptied { // a commit is reported once for each message
		l.notifyEmptied(q)
	}
}

// RepeatEmptied sends wire.VerbEmptied again for the emptied queues among StepSize random ones. A router no longer
// checks an execution that has ended, so a lost hint would leave the queue of its dead letters behind.
func (l *RouterShards) RepeatEmptied(from *ledger.Ledger) {
	const maxHints = 64
	if l.conn == nil || !l.Known() {
		return
	}
	var visited, hints int
	for q := range from.Queues() {
		if q.Live == 0 && q.Counters.All()[ledger.Discarded] > 0 && scope.ExecutionOf(q.Name) != "" {
			l.notifyEmptied(q)
			hints++
		}
		visited++
		if visited == StepSize || hints == maxHints {
			return
		}
	}
}

func (l *RouterShards) notifyEmptied(q *ledger.Queue) {
	_ = l.conn.Publish(wire.OwnerSubject(l.ForQueue(q.Name), wire.VerbEmptied), []byte(q.Name)) // the router's next check or RepeatEmptied covers a lost hint
}

// NotifyDiscarded sends wire.VerbDiscarded for dead letters of a queue.
func (l *RouterShards) NotifyDiscarded(queue string, ids []protocol.MessageID) {
	if l.conn == nil || !l.Known() {
		return
	}
	for batch := range slices.Chunk(ids, wire.MaxNamedItems) {
		if hint, err := json.Marshal(wire.DiscardedHint{Queue: queue, IDs: batch}); err == nil {
			_ = l.conn.Publish(wire.OwnerSubject(l.ForQueue(queue), wire.VerbDiscarded), hint) // a lost hint only costs memory
		}
	}
}

// emptiedQueue identifies the commit that emptied a queue.
type emptiedQueue struct {
	queue *ledger.Queue
	seq   uint64
}
