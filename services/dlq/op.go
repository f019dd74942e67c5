package dlq

import (
	"cmp"
	"context"

	"go.opentelemetry.io/otel/trace"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/ops/triage"
	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/tracing"
)

// refuses reports whether action is not allowed on l, and counts the refusal in result. A dead letter cannot be
// redriven if it is skipped, or while its unique key is held.
func (d *dlqShard) refuses(action string, l *deadLetter, keys *redriveCheck, result *shardhost.AdminBatchResult) bool {
	if action != triage.Redrive || !keys.isSkipped(l) && !keys.isHeld(d, l) {
		return false
	}
	result.Refused++
	return true
}

// stageOp adds the redrive or discard of a dead letter to the next ledger commit and reports
// whether it was added.
func (d *dlqShard) stageOp(l *deadLetter, q *wire.DLQApplyRequest, by trace.SpanContext, b *shardhost.BatchTracker) bool {
	e := l.entry
	d.remove(l)
	spans := d.traceOp(by, q.Action, e)
	if q.Action == triage.Discard {
		return d.ledger.Settle(e, ledger.Discarded, b)
	}
	meta := redriveMeta(e, spans)
	meta.AddEvent(message.Event{Kind: message.EventRedriven, At: meshtime.Now().UnixNano(), Generation: meta.Generation, Attempt: 1, Actor: q.Actor, Trace: redriveSpanRef(spans)})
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

// maxApplyBatch is the maximum number of dead letters in a batch. It is small, so
// that the commits of a long task do not delay other queues.
const maxApplyBatch = 1024

// handleApply redrives or discards the next dead letters of a shard that match a selector.
func handleApply(ctx context.Context, shard *shardhost.Shard[*dlqShard], q wire.DLQApplyRequest) (wire.DLQApplyReply, error) {
	if err := cmp.Or(triage.CheckAction(q.Action), shardhost.CheckActor(q.Actor)); err != nil {
		return wire.DLQApplyReply{}, err
	}
	s, err := newScan(shard, q.Selector, q.After)
	if err != nil {
		return wire.DLQApplyReply{}, err
	}
	s.existingOnly = true
	var letters []*deadLetter
	next, err := s.run(ctx, min(q.Limit, maxApplyBatch), func(item *scanItem) bool {
		letters = append(letters, item.letter)
		return true
	})
	if err != nil || len(letters) == 0 {
		return wire.DLQApplyReply{Next: next}, err
	}
	by := trace.SpanContextFromContext(ctx)
	var refusal error
	var keys redriveCheck
	done, err := keys.run(ctx, shard, func(d *dlqShard, respond func(shardhost.AdminBatchResult)) {
		if q.Action == triage.Redrive && !d.shards.Known() {
			refusal = errNoRouter
			respond(shardhost.AdminBatchResult{})
			return
		}
		if q.Action == triage.Redrive && next != "" {
			d.redrives.note(q.Selector)
		}
		d.writes.whenIdle(func() {
			d.followEdits(letters)
			d.applyTo(letters, &q, &keys, by, respond)
		})
	})
	if err == nil {
		err = refusal
	}
	return wire.DLQApplyReply{Count: done.Count, Refused: done.Refused, Next: next}, err
}

// followEdits replaces the dead letters that were edited since their selection with their new versions.
func (d *dlqShard) followEdits(letters []*deadLetter) {
	for i, l := range letters {
		if !l.isRemoved() {
			continue
		}
		if edited := d.find(location{l.entry.ID, l.entry.Queue.Name}); edited != nil && edited.entry.Generation == l.entry.Generation {
			letters[i] = edited
		}
	}
}

// applyTo redrives or discards those of the dead letters that no other operation has removed since
// they were selected. It changes nothing if their unique keys must be checked first; see redriveCheck.run.
func (d *dlqShard) applyTo(letters []*deadLetter, q *wire.DLQApplyRequest, keys *redriveCheck, by trace.SpanContext, respond func(shardhost.AdminBatchResult)) {
	if q.Action == triage.Redrive && keys.collect(d, letters) {
		respond(shardhost.AdminBatchResult{})
		return
	}
	b := &shardhost.BatchTracker{Reply: respond}
	for _, l := range letters {
		if !l.isRemoved() && !d.refuses(q.Action, l, keys, &b.Result) {
			b.Stage(d.stageOp(l, q, by, b))
		}
	}
	b.FinishStaging()
}

// applyOp redrives or discards the selected dead letters on all shards and remote brokers.
func (s *Service) applyOp(ctx context.Context, op string, q wire.DLQOpRequest) (wire.DLQOpReply, error) {
	target := shardhost.Target{MessageID: q.MessageID, Queue: q.Queue, Topic: q.Topic, Execution: q.Execution, All: q.All}
	_, known, err := target.FirstBatch(op, q.Actor, maxApplyBatch)
	if err != nil {
		return wire.DLQOpReply{}, err
	}
	var done wire.DLQOpReply
	batch := wire.DLQApplyRequest{Action: op, Selector: wire.DLQSelector{Queue: q.Queue, Topic: q.Topic, Execution: q.Execution, Applications: q.Applications}, Limit: maxApplyBatch, Actor: q.Actor}
	ctx, span := s.tracer.StartAdmin(ctx, op)
	if q.MessageID == "" {
		err = s.applyToExisting(ctx, batch, &done)
	} else if known {
		batch.Selector.MessageIDs = []string{q.MessageID}
		err = s.applyToMessage(ctx, batch, &done)
	}
	if err == nil && done.Count+done.Refused == 0 {
		err = s.checkHasDLQ(ctx, q.Queue, q.Topic)
	}
	if done.Count > 0 && err != nil {
		err = protocol.Errorf(shardhost.CauseOf(err).Code, "operation incomplete: %d dead letters were processed, but more may match: %s", done.Count, shardhost.CauseOf(err).Message)
	}
	tracing.EndAdmin(span, done.Count, err)
	if err == nil && done.Count == 0 && done.Refused > 0 {
		err = triage.ErrRedriveRefused
	}
	return done, err
}

// applyToExisting applies q to the dead letters that exist now, so it ends even if they fail again.
func (s *Service) applyToExisting(ctx context.Context, q wire.DLQApplyRequest, done *wire.DLQOpReply) (err error) {
	if q.After, err = (deadLetterTasks{s}).firstCursor(ctx, q.Selector); err != nil {
		return err
	}
	q.FailedBefore = meshtime.Now()
	if err := s.checkOrder(ctx, q.Action, q.Selector); err != nil {
		return err
	}
	return s.applyAll(ctx, q, done)
}

// applyToMessage applies q, which selects one message, in each queue that has it. An unavailable broker is an error only
// if the message is not found elsewhere.
func (s *Service) applyToMessage(ctx context.Context, q wire.DLQApplyRequest, done *wire.DLQOpReply) error {
	found, err := find(ctx, s.sources(q.Selector), q.Selector, false)
	if len(found) == 0 {
		return err
	}
	queues := map[string]bool{}
	for i := range found {
		queues[found[i].Queue] = true
	}
	for queue := range queues {
		q.Direct, q.Selector = true, wire.DLQSelector{MessageIDs: q.Selector.MessageIDs, Queue: queue, Applications: q.Selector.Applications}
		before := done.Count + done.Refused
		if err := s.applyAll(ctx, q, done); err != nil && done.Count+done.Refused == before {
			return err
		}
	}
	return nil
}

// applyAll runs the batches of q and adds their results to done. It skips unavailable brokers, and returns
// UNAVAILABLE for them after the last batch.
func (s *Service) applyAll(ctx context.Context, q wire.DLQApplyRequest, done *wire.DLQOpReply) error {
	var unavailable []string
	for {
		reply, err := s.apply(ctx, q)
		done.Count += reply.Count
		done.Refused += reply.Refused
		unavailable = append(unavailable, reply.UnavailableBrokers...)
		if q.After = reply.Next; err != nil || q.After == "" {
			return cmp.Or(err, shardhost.BrokersUnavailableError(unavailable))
		}
	}
}
