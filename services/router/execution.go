package router

import (
	"context"
	"iter"
	"maps"
	"time"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/tombstone"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/publish"
)

// Purge discards the shard's messages of an execution. Running handlers continue, and their
// outcomes are superseded. A message whose retry decision is pending is discarded once the decision
// arrives or is committed.
func (sh *shard) Purge(execution string) {
	inExecution := func(q *ledger.Queue) bool { return tombstone.ExecutionOf(q.Name) == execution }
	for e := range sh.entriesIn(inExecution) {
		sh.discard(e)
	}
	sh.purgeRemotes(execution)
}

// discard discards e and reports whether it did. It skips an entry that is already being settled,
// decided or handed over.
func (sh *shard) discard(e *broker.Entry) (discarded bool) {
	if e.Decided || e.OwnerState == stateSettled {
		return false
	}
	d, inFlight := e.OwnerState.(*delivery)
	switch {
	case inFlight && d.stage != stageRunning:
		return false
	case inFlight:
		sh.releaseCapacity(d)
		sh.freeDelivery(e)
	default:
		sh.unlinkEntry(e)
	}
	q := sh.queueOf(e)
	delete(sh.requeueCounts, e.Key)
	sh.settle(e, q, ledger.Discarded)
	return true
}

// KnownQueues returns the names of the queues for which the shard has state, including queues that only
// have consumers.
func (sh *shard) KnownQueues() iter.Seq[string] { return maps.Keys(sh.queues) }

// DeleteQueue deletes the shard's state for a queue. It returns false if the queue is still in use.
func (sh *shard) DeleteQueue(name string) bool {
	q := sh.queues[name]
	if q == nil {
		return true
	}
	if sh.cleanUpRemoteQueue(name) {
		return false
	}
	if len(q.consumers) > 0 || q.inFlight+q.deciding > 0 || q.staged > 0 || q.inHandover > 0 || q.inRound || q.counts != nil {
		return false
	}
	if q.ledger != nil {
		q.ledger.OwnerState = nil
	}
	if q.segments != nil {
		q.segments = nil
		sh.persistSegments(q)
	}
	q.clearOptions()
	q.shard = nil // invalidates route.cachedQueue
	delete(sh.queues, name)
	delete(sh.namedQueues, name)
	delete(sh.accounts.queues, name)
	return true
}

// SetExecutionState applies a change of an execution's state and replies with its remaining
// messages.
func (o *shardHandle) SetExecutionState(ctx context.Context, q protocol.CloseRequest) (protocol.CloseReply, error) {
	results := make(chan closeResult, 1)
	sent := o.running.Send(funcEvent(func(sh *shard) {
		err := sh.tombstones.Apply(q, func(r protocol.CloseReply) { results <- closeResult{reply: r} })
		if err != nil {
			results <- closeResult{err: err}
			return
		}
		if q.State == protocol.ExecutionPurged && len(sh.remotes) > 0 {
			sh.Purge(q.Execution) // remote brokers may have messages even if the ledger has none
		}
	}))
	if !sent {
		return protocol.CloseReply{}, publish.ErrShardMoving
	}
	select {
	case result := <-results:
		if result.err == nil {
			result.err = o.addRemoteLiveCount(ctx, q.Execution, &result.reply)
		}
		return result.reply, result.err
	case <-o.running.Done():
		return protocol.CloseReply{}, publish.ErrShardMoving
	case <-ctx.Done():
		return protocol.CloseReply{}, ctx.Err()
	}
}

type closeResult struct {
	reply protocol.CloseReply
	err   error
}

// nextTombstoneDeadline returns when the shard's next tombstone expires, as a clock.Clock value.
func (sh *shard) nextTombstoneDeadline() int64 {
	if sh.nextTombstoneExpiry.IsZero() {
		return sh.now + int64(idleInterval)
	}
	return sh.now + int64(sh.nextTombstoneExpiry.Sub(time.Unix(0, sh.wall)))
}
