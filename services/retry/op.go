package retry

import (
	"cmp"
	"context"
	"iter"
	"slices"

	"github.com/google/uuid"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/shard/snapshot"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// batchSize is the maximum number of messages processed in one batch. The shard does other work between batches.
const batchSize = 2 * shardhost.StepSize

var opRPC = shardhost.Request[*delayQueue, shardhost.AdminBatch, shardhost.AdminBatchResult]{Verb: "op", Handle: handleOp}

func handleOp(ctx context.Context, shard *shardhost.Shard[*delayQueue], s shardhost.AdminBatch) (shardhost.AdminBatchResult, error) {
	if err := shardhost.CheckDelayedOp(s.Action); err != nil {
		return shardhost.AdminBatchResult{}, err
	}
	counted, err := s.Scope().Decode(s.Snapshot)
	if err != nil {
		return shardhost.AdminBatchResult{}, err
	}
	var known bool
	var name string
	candidates, err := shardhost.Query(ctx, shard, func(queue *delayQueue) iter.Seq[*ledger.Entry] {
		known, name, s.Until = queue.shards.Known(), queue.ledger.Name(), cmp.Or(s.Until, queue.newest)
		return shardhost.EntriesInScope(queue.ledger, s.Queue, s.Execution)
	})
	switch {
	case err != nil:
		return shardhost.AdminBatchResult{}, err
	case s.Action == shardhost.OpRelease && !known:
		return shardhost.AdminBatchResult{}, protocol.Errorf(protocol.CodeUnavailable, "cannot release delayed messages: no router has started yet")
	}
	selected := &selection{AdminBatch: s, shard: name, counted: counted}
	if s.DryRun {
		return selected.count(ctx, shard.Exec, candidates)
	}
	if err := shardhost.Scan(ctx, shard.Exec, candidates, selected.offer); err != nil {
		return shardhost.AdminBatchResult{}, err
	}
	return shardhost.Await(ctx, shard, func(queue *delayQueue, respond func(shardhost.AdminBatchResult)) { queue.applyBatch(selected, respond) })
}

// selection collects the messages of one batch.
type selection struct {
	shardhost.AdminBatch
	shard   string
	counted snapshot.Set
	entries []*ledger.Entry
	hasMore bool
}

func (s *selection) matches(e *ledger.Entry) bool {
	if e.Key > s.Until || s.ID != uuid.Nil && e.ID != s.ID || s.ID == uuid.Nil && e.IsLeaving() {
		return false
	}
	return shardhost.MatchesScope(e.Queue.Name, s.Queue, s.Topic, s.Execution) && s.counted.Allows(s.shard, e.Key)
}

// offer adds e if it matches. It returns false if the batch has no room for e.
func (s *selection) offer(e *ledger.Entry) bool {
	switch {
	case !s.matches(e):
	case len(s.entries) == min(max(s.Limit, 1), batchSize):
		s.hasMore = true
	default:
		s.entries = append(s.entries, e)
	}
	return !s.hasMore
}

// applyBatch releases or cancels one batch. A message leaves the heap as soon as its operation is
// added to the shard's next ledger commit, so concurrent operations and the timer cannot process it
// twice.
func (s *delayQueue) applyBatch(step *selection, respond func(shardhost.AdminBatchResult)) {
	taken := slices.DeleteFunc(slices.Clone(step.entries), func(e *ledger.Entry) bool { return !s.take(e) })
	slices.SortFunc(taken, compareDue)
	b := &shardhost.BatchTracker{Result: shardhost.AdminBatchResult{Until: step.Until, More: step.hasMore}, Reply: respond}
	if step.Action == shardhost.OpCancel && step.ID != uuid.Nil {
		b.Result.Refused = int64(len(step.entries) - len(taken)) // these are in a handover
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
// So does a job with an on_end job.
func (s *delayQueue) cancel(e *ledger.Entry, actor string, tag any) bool {
	if meta := s.ledger.Meta(e); (meta.Run() != 0 || e.HasEndJob()) && s.shards.Known() {
		meta.SetCancelled(actor)
		return s.release(e, meta, tag)
	}
	isStaged := s.discard(e, tag)
	if actor != "" {
		s.ledger.SetCanceledBy(e, actor)
	}
	return isStaged
}

// releaseEarly sends a message back to its queue before its due time and records by, the requesting
// operator, in its history. It returns false if the message has already been released or deleted.
func (s *delayQueue) releaseEarly(e *ledger.Entry, by string, tag any) bool {
	meta := s.ledger.Meta(e)
	meta.AddEvent(message.Event{Kind: message.EventReleased, At: meshtime.Now().UnixNano(), Generation: e.Generation, Attempt: e.Attempt, Actor: by})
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

// take removes a message from its heap. It returns false if the message has already been released or deleted.
func (s *delayQueue) take(e *ledger.Entry) bool {
	if s.soon.remove(e) {
		s.soonBytes -= int64(e.Size)
		return true
	}
	return s.later.remove(e)
}

// applyOp releases (makes due now) or cancels (deletes) the selected delayed messages on all shards.
// It changes nothing if the selection includes messages inside remote brokers that it cannot change.
func (s *Service) applyOp(ctx context.Context, op string, q wire.DelayedOpRequest) (wire.DelayedOpReply, error) {
	target := shardhost.Target{MessageID: q.MessageID, Queue: q.Queue, Topic: q.Topic, Execution: q.Execution, All: q.All}
	first, known, err := target.FirstBatch(op, q.Actor, batchSize)
	if err = cmp.Or(err, s.checkSnapshot(ctx, &q, first.Scope())); err != nil || !known {
		return wire.DelayedOpReply{}, err
	}
	if first.DryRun, first.Snapshot = q.DryRun, q.Snapshot; q.DryRun {
		return s.dryRun(ctx, q, first)
	}
	var remoteErr error
	if q.MessageID == "" && q.Snapshot == "" { // a snapshot includes no message inside a remote broker
		if remoteErr = s.checkRemote(ctx, op, q); protocol.CodeOf(remoteErr) == protocol.CodeUnsupported {
			return wire.DelayedOpReply{}, remoteErr
		}
	}
	// Router shards hold failed FIFO messages during their backoff, so apply the operation there
	// first. Otherwise a FIFO message released by a retry shard could fail, be held by a router
	// shard, and be released again by this same operation.
	paused, pausedErr := s.applyToPaused(ctx, first)
	done, err := shardhost.RunAdminOp(ctx, s.host, opRPC, first)
	reply := wire.DelayedOpReply{Count: done.Count + totalOf(paused), InHandover: done.Refused}
	switch {
	case err != nil, q.MessageID != "" && reply.Count+reply.InHandover > 0:
		return reply, err
	case q.MessageID != "":
		remoteErr = s.checkRemote(ctx, op, q)
	case op == shardhost.OpCancel && q.Snapshot == "":
		remote, err := s.queryRemote(ctx, wire.VerbDelayedPurge, queuesOf(q))
		reply.Count += remote.Count
		remoteErr = cmp.Or(err, shardhost.BrokersUnavailableError(remote.UnavailableBrokers))
	}
	return reply, cmp.Or(pausedErr, remoteErr)
}
