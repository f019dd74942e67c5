package retry

import (
	"cmp"
	"context"
	"time"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// batchSize is the maximum number of messages processed in one batch. Each batch scans the whole
// shard, and list requests run between batches.
const batchSize = 16384

var opRPC = shardhost.Request[*delayQueue, shardhost.AdminBatch, shardhost.AdminBatchResult]{Verb: "op", Handle: handleOp}

func handleOp(ctx context.Context, shard *shardhost.Shard[*delayQueue], s shardhost.AdminBatch) (shardhost.AdminBatchResult, error) {
	if err := shardhost.CheckDelayedOp(s.Action); err != nil {
		return shardhost.AdminBatchResult{}, err
	}
	known, err := shardhost.Query(ctx, shard, func(queue *delayQueue) bool { return queue.shards.Known() })
	switch {
	case err != nil:
		return shardhost.AdminBatchResult{}, err
	case s.Action == shardhost.OpRelease && !known:
		return shardhost.AdminBatchResult{}, protocol.Errorf(protocol.CodeUnavailable, "cannot release delayed messages: no router has started yet")
	}
	return shardhost.Await(ctx, shard, func(queue *delayQueue, respond func(shardhost.AdminBatchResult)) { queue.applyBatch(s, respond) })
}

// applyBatch releases or cancels one batch. A message leaves the heap as soon as its operation is
// added to the shard's next ledger commit, so concurrent operations and the timer cannot process it
// twice.
func (s *delayQueue) applyBatch(step shardhost.AdminBatch, respond func(shardhost.AdminBatchResult)) {
	step.Until = cmp.Or(step.Until, s.newest)
	taken, more := s.takeBatch(step)
	b := &shardhost.BatchTracker{Result: shardhost.AdminBatchResult{Until: step.Until, More: more}, Reply: respond}
	if step.Action == shardhost.OpCancel && step.ID != uuid.Nil {
		b.Result.Refused = s.countCopies(step) - int64(len(taken)) // these are in a handover
	}
	for _, e := range taken {
		if step.Action == shardhost.OpRelease {
			b.Stage(s.releaseEarly(e, step.Actor, b))
			continue
		}
		if step.ID == uuid.Nil { // a bulk cancellation names no actor in the history
			step.Actor = ""
		}
		b.Stage(s.cancel(e, step.Actor, b))
	}
	b.FinishStaging()
}

// cancel stages the cancellation of a delayed message, and reports whether it did. If the router shard has recorded
// the message's absence, the message returns there to be discarded, so that its execution learns of it exactly once.
func (s *delayQueue) cancel(e *ledger.Entry, actor string, tag any) bool {
	if meta := s.ledger.Meta(e); meta.Run() != 0 && s.shards.Known() {
		meta.SetCancelled(actor)
		return s.release(e, meta, tag)
	}
	isStaged := s.discard(e, tag)
	if actor != "" {
		s.ledger.SetCanceledBy(e, actor)
	}
	return isStaged
}

// countCopies returns the number of the shard's entries for the message that step selects. It includes
// those that have left the heaps and whose transfer to a router shard is not complete.
func (s *delayQueue) countCopies(step shardhost.AdminBatch) (n int64) {
	for e := range s.ledger.Entries() {
		if e.ID == step.ID && shardhost.MatchesScope(e.Queue.Name, step.Queue, step.Topic, step.Execution) {
			n++
		}
	}
	return n
}

// releaseEarly sends a message back to its queue before its due time and records by, the requesting
// operator, in its history. It returns false if the message has already been released or deleted.
func (s *delayQueue) releaseEarly(e *ledger.Entry, by string, tag any) bool {
	meta := s.ledger.Meta(e)
	meta.AddEvent(message.Event{Kind: message.EventReleased, At: time.Now().UnixNano(), Generation: e.Generation, Attempt: e.Attempt, Actor: by})
	return s.release(e, meta, tag)
}

// discard adds the permanent deletion of a delayed message to the next ledger commit and reports
// whether it was added.
func (s *delayQueue) discard(e *ledger.Entry, tag any) bool {
	if !s.ledger.Settle(e, ledger.Discarded, tag) {
		return false
	}
	s.traceDelay(e)
	return true
}

// takeBatch removes the messages of a batch from the heaps and reports whether more match.
func (s *delayQueue) takeBatch(step shardhost.AdminBatch) (taken []*ledger.Entry, more bool) {
	limit := min(max(step.Limit, 1), batchSize)
	take := func(e *ledger.Entry) bool {
		if e.Key > step.Until || step.ID != uuid.Nil && e.ID != step.ID || !shardhost.MatchesScope(e.Queue.Name, step.Queue, step.Topic, step.Execution) {
			return false
		}
		if len(taken) == limit {
			more = true
			return false
		}
		taken = append(taken, e)
		return true
	}
	s.soon.remove(take)
	for _, e := range taken {
		s.soonBytes -= int64(e.Size)
	}
	s.later.remove(take)
	return taken, more
}

// applyOp releases (makes due now) or cancels (deletes) the selected delayed messages on all shards
// and remote brokers.
func (s *Service) applyOp(ctx context.Context, op string, q wire.DelayedOpRequest) (wire.DelayedOpReply, error) {
	target := shardhost.Target{MessageID: q.MessageID, Queue: q.Queue, Topic: q.Topic, Execution: q.Execution, All: q.All}
	first, known, err := target.FirstBatch(op, q.Actor, batchSize)
	if err != nil || !known {
		return wire.DelayedOpReply{}, err
	}
	// Router shards hold failed FIFO messages during their backoff, so apply the operation there
	// first. Otherwise a FIFO message released by a retry shard could fail, be held by a router
	// shard, and be released again by this same operation.
	paused, pausedErr := s.applyToPaused(ctx, first)
	done, err := shardhost.RunAdminOp(ctx, s.host, opRPC, first)
	done.Count += paused
	if err != nil || q.MessageID != "" && done.Count > 0 {
		return wire.DelayedOpReply{Count: done.Count, InHandover: done.Refused}, err
	}
	remote, err := s.applyRemote(ctx, op, q)
	return wire.DelayedOpReply{Count: done.Count + remote, InHandover: done.Refused}, cmp.Or(pausedErr, err)
}
