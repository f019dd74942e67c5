package dlq

import (
	"context"
	"time"

	"github.com/google/uuid"
	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/internal/ledger"
	"github.com/waybill-mq/waybill/internal/message"
	"github.com/waybill-mq/waybill/internal/shardhost"
	"github.com/waybill-mq/waybill/internal/triage"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/tracing"
)

// batchSize is the maximum number of dead letters processed in one batch. It allows large commits
// while letting list and show requests run between batches.
const batchSize = 8192

// applyBatch redrives or discards one batch. A dead letter leaves the index as soon as its
// operation is staged (added to the shard's next ledger commit), so only one of several concurrent
// operations applies to it.
func (d *dlqShard) applyBatch(s shardhost.AdminBatch, keys *keyCheck, by trace.SpanContext, respond func(shardhost.AdminBatchResult)) {
	if s.Until == 0 {
		s.Until = d.newest
	}
	letters, skipped := d.selectBatch(s, keys)
	d.applyTo(letters, s, keys, by, func(done shardhost.AdminBatchResult) {
		done.More = skipped.More
		done.Refused += skipped.Refused
		done.KeyHeld += skipped.KeyHeld
		respond(done)
	})
}

// refuses reports whether action is not allowed on l, and counts the refusal in result. A dead letter cannot be
// redriven if its execution is closed or its unique key is held.
func (d *dlqShard) refuses(action string, l *deadLetter, keys *keyCheck, result *shardhost.AdminBatchResult) bool {
	switch {
	case action != redrive:
		return false
	case d.closed.CheckOpen(l.entry.Queue.Name) != nil:
	case keys.isHeld(d, l):
		result.KeyHeld++
	default:
		return false
	}
	result.Refused++
	return true
}

// selectBatch returns the dead letters of a batch. The result counts those that are refused, and reports whether more match.
func (d *dlqShard) selectBatch(s shardhost.AdminBatch, keys *keyCheck) (letters []*deadLetter, result shardhost.AdminBatchResult) {
	skip := func(l *deadLetter) bool {
		if s.ID != uuid.Nil && !shardhost.MatchesScope(l.entry.Queue.Name, s.Queue, s.Topic, s.Execution) {
			return true
		}
		return d.refuses(s.Action, l, keys, &result)
	}
	if s.ID == uuid.Nil {
		idx := d.findIndex(s.Queue, s.Topic, s.Execution)
		if idx == nil {
			return nil, result
		}
		letters, result.More = idx.first(s.Until, min(max(s.Limit, 1), batchSize), skip)
		return letters, result
	}
	for l := d.byID[s.ID]; l != nil; l = l.next {
		if !skip(l) {
			letters = append(letters, l)
		}
	}
	return letters, result
}

// stageOp adds the redrive or discard of a dead letter to the next ledger commit and reports
// whether it was added.
func (d *dlqShard) stageOp(l *deadLetter, s shardhost.AdminBatch, by trace.SpanContext, b *shardhost.BatchTracker) bool {
	e := l.entry
	d.remove(l)
	spans := d.traceOp(by, s.Action, e)
	if s.Action == discard {
		return d.discard(e, b)
	}
	d.pendingRemoval[e.ID]++
	meta := redriveMeta(e, spans)
	meta.AddEvent(message.Event{Kind: message.EventRedriven, At: time.Now().UnixNano(), Generation: meta.Generation, Attempt: 1, Actor: s.Actor, Trace: redriveSpanRef(spans)})
	staged := d.ledger.Decide(e, d.shards.ForQueue(e.Queue.Name), meta, b)
	if staged {
		d.inTransit.add(e, d.keyOf(e))
		d.ledger.CountWith(e.Queue, ledger.Redriven)
	}
	return staged
}

// redriveMeta returns the metadata of a redriven message: Generation, which counts redrives, is
// incremented, the attempt is reset to 1 and the failure details are cleared.
func redriveMeta(e *ledger.Entry, spans string) message.Meta {
	return message.Meta{Queue: e.Queue.Name, Generation: e.Generation + 1, Attempt: 1, Spans: spans}
}

func checkAction(action string) error {
	if action != redrive && action != discard {
		return protocol.Errorf(protocol.CodeInvalidArgs, "invalid action %.64q: must be %s or %s", action, redrive, discard)
	}
	return nil
}

func handleOp(ctx context.Context, shard *shardhost.Shard[*dlqShard], s shardhost.AdminBatch) (shardhost.AdminBatchResult, error) {
	if err := checkAction(s.Action); err != nil {
		return shardhost.AdminBatchResult{}, err
	}
	by := trace.SpanContextFromContext(ctx)
	var keys keyCheck
	return keys.run(ctx, shard, func(d *dlqShard, respond func(shardhost.AdminBatchResult)) {
		d.writes.afterEdit(s.ID, func() { d.applyBatch(s, &keys, by, respond) })
	})
}

// maxApplyBatch is the maximum number of dead letters in a batch of a task. It is below batchSize, so
// that the commits of a long task do not delay other queues.
const maxApplyBatch = 1024

// handleApply redrives or discards the next dead letters of a shard that match a selector.
func handleApply(ctx context.Context, shard *shardhost.Shard[*dlqShard], q protocol.DLQApplyRequest) (protocol.DLQApplyReply, error) {
	if err := checkAction(q.Action); err != nil {
		return protocol.DLQApplyReply{}, err
	}
	batch, _, err := shardhost.Target{All: true}.FirstBatch(q.Action, q.Actor, min(q.Limit, maxApplyBatch))
	if err != nil {
		return protocol.DLQApplyReply{}, err
	}
	s, err := newScan(shard, q.Selector, q.After)
	if err != nil {
		return protocol.DLQApplyReply{}, err
	}
	s.existingOnly = true
	var letters []*deadLetter
	next, err := s.run(ctx, batch.Limit, func(item *scanItem) bool {
		letters = append(letters, item.letter)
		return true
	})
	if err != nil || len(letters) == 0 {
		return protocol.DLQApplyReply{Next: next}, err
	}
	by := trace.SpanContextFromContext(ctx)
	var refusal error
	var keys keyCheck
	done, err := keys.run(ctx, shard, func(d *dlqShard, respond func(shardhost.AdminBatchResult)) {
		if q.Action == redrive && !d.shards.Known() {
			refusal = errNoRouter
			respond(shardhost.AdminBatchResult{})
			return
		}
		d.applyTo(letters, batch, &keys, by, respond)
	})
	if err == nil {
		err = refusal
	}
	return protocol.DLQApplyReply{Count: done.Count, Refused: done.Refused, KeyHeld: done.KeyHeld, Next: next}, err
}

// applyTo redrives or discards those of the dead letters that no other operation has removed since
// they were selected. It changes nothing if their unique keys must be checked first; see keyCheck.run.
func (d *dlqShard) applyTo(letters []*deadLetter, s shardhost.AdminBatch, keys *keyCheck, by trace.SpanContext, respond func(shardhost.AdminBatchResult)) {
	var refusals shardhost.AdminBatchResult
	if s.Action == redrive && keys.collect(d, letters) {
		respond(refusals)
		return
	}
	b := shardhost.NewBatchTracker(s, false, func(done shardhost.AdminBatchResult) {
		done.Refused, done.KeyHeld = refusals.Refused, refusals.KeyHeld
		respond(done)
	})
	for _, l := range letters {
		if !l.removed && !d.refuses(s.Action, l, keys, &refusals) {
			b.Stage(d.stageOp(l, s, by, b))
		}
	}
	b.FinishStaging()
}

// applyOp redrives or discards the selected dead letters on all shards and remote brokers.
func (s *Service) applyOp(ctx context.Context, op string, q protocol.DLQOpRequest) (protocol.DLQOpReply, error) {
	target := shardhost.Target{MessageID: q.MessageID, Queue: q.Queue, Topic: q.Topic, Execution: q.Execution, All: q.All}
	first, known, err := target.FirstBatch(op, q.Actor, batchSize)
	if err == nil && !known {
		err = s.checkDLQSupport(ctx, q.Queue, q.Topic)
	}
	if err != nil || !known {
		return protocol.DLQOpReply{}, err
	}
	if op == redrive && !s.host.Routers.Known() {
		return protocol.DLQOpReply{}, errNoRouter
	}
	ctx, span := s.tracer.StartAdmin(ctx, op)
	done, err := shardhost.RunAdminOp(ctx, s.host, opRPC, first)
	if err == nil {
		var remote protocol.DLQOpReply
		remote, err = s.applyRemote(ctx, op, q)
		done.Count += remote.Count
		done.Refused += remote.Refused
		if done.Count+done.Refused > 0 && protocol.CodeOf(err) == protocol.CodeUnsupported {
			err = nil // The dead letters predate the queue's migration to a broker without a DLQ.
		}
	}
	if done.Count > 0 && protocol.CodeOf(err) == protocol.CodeUnavailable {
		err = protocol.Errorf(protocol.CodeUnavailable, "operation incomplete: %d dead letters were processed, but more may match: %s", done.Count, protocol.AsError(err).Message)
	}
	tracing.EndAdmin(span, done.Count, err)
	if err == nil && done.Count == 0 && done.Refused > 0 {
		err = triage.RefusalError(done.Refused, done.KeyHeld)
	}
	return protocol.DLQOpReply{Count: done.Count, Refused: done.Refused, KeyHeld: done.KeyHeld}, err
}
