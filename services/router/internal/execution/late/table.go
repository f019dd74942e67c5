// Package late stores the messages that have missed their place in an execution (docs/design/runs.md#late-messages):
// follow-ups that were emitted after their handler's acknowledgment, and outbox rows that a close has overtaken.
//
// Such a message is an ordinary publish with clientwire.HeaderLate, so it has the quotas, deduplication and receipt of one.
// It is stored in the ledger with a reserved due time, on which every owner of the shard dead-letters it. That makes it a
// failed item, or part of the summary if its execution has succeeded.
package late

import (
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/delivery"
	"github.com/waybill-mq/waybill/services/router/internal/execution"
	"github.com/waybill-mq/waybill/services/router/internal/execution/join"
	"github.com/waybill-mq/waybill/services/router/internal/failure"
	"github.com/waybill-mq/waybill/services/router/internal/ingress/publish"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// The due times that mark late messages. They are stored on disk. No publisher can schedule a message that far ahead.
const (
	dueFollowUp = broker.DueKept + 1 + iota
	dueHeld
	dueInput
)

const (
	// noRun is a message.Meta.Run that no execution has, so a dead letter with it cannot be redriven.
	noRun = 1
	// maxCommitSize is an upper bound on the bytes of a handover and an execution's record.
	maxCommitSize = 2 * ledger.MaxMetadataSize
	// maxParents and maxFailures are the numbers of acknowledgments and of failed attempts that a shard remembers.
	maxParents  = 8192
	maxFailures = 1024
)

// parent is an acknowledged member of a join.
type parent struct {
	key  ledger.Key
	join uint64
}

// Table admits and dead-letters the late messages of one shard. It must be used on the shard's goroutine.
type Table struct {
	Ledger     *ledger.Ledger
	Auditor    *delivery.Auditor
	Executions *execution.Table
	Joins      *join.Table
	Mover      *failure.Mover

	parents  ring[parent]
	failures ring[delivery.Token]
	stored   []*broker.Entry // committed, and not dead-lettered yet
}

// OnAcknowledged must be called before the acknowledgment of e is staged.
func (t *Table) OnAcknowledged(e *broker.Entry) {
	if number := t.Mover.Stores.Membership(e).Join; number != 0 {
		t.parents.add(parent{e.Key, number}, maxParents)
	}
}

// OnFailed must be called for each delivery that has ended without an acknowledgment, and awaits a decision.
func (t *Table) OnFailed(d *delivery.Delivery) {
	if scope.ExecutionOf(d.Queue.Name) != "" {
		t.failures.add(d.Token(), maxFailures)
	}
}

// Admit takes the place of execution.Table.CheckOpen for a publish with Late, and prepares it for storing.
func (t *Table) Admit(r *publish.Request) error {
	progress, err := t.Executions.CheckLate(r.Route.Queue)
	switch {
	case err != nil:
		return err
	case r.Late.Kind == clientwire.LateInput:
		return t.admitInput(r, progress)
	default:
		return t.admitFollowUp(r, progress)
	}
}

// admitInput admits a row that was inserted before the close of its execution. That is ordinary input for as long as possible.
func (t *Table) admitInput(r *publish.Request, progress execution.Progress) error {
	if err := t.Ledger.Require(format.OrderedInput); err != nil {
		return err
	}
	switch {
	case progress.ClosedAt == 0, r.Late.InsertedAt > progress.ClosedAt:
		r.Late = nil
		return t.Executions.CheckOpen(r.Route.Queue, "")
	case progress.AwaitsInput:
		r.Late = nil
	default:
		r.Due, r.Unique = dueInput, nil
	}
	return nil
}

func (t *Table) admitFollowUp(r *publish.Request, progress execution.Progress) error {
	if err := t.Ledger.Require(format.LateFollowUps); err != nil {
		return err
	}
	token, e, err := t.Auditor.Origin(r.Parent)
	if err != nil {
		return err
	}
	_, hasFailed := t.failures.find(func(other delivery.Token) bool { return other == token })
	if hasFailed || e != nil && (e.Decided || e.Generation != token.Generation || e.Attempt != token.Attempt) {
		return protocol.Errorf(protocol.CodeExecutionClosed, "the attempt that has emitted the late follow-up has failed, so the follow-up was not stored")
	}
	acknowledged, _ := t.parents.find(func(p parent) bool { return p.key == token.Key })
	number := acknowledged.join
	switch {
	case e != nil: // the follow-up has overtaken the acknowledgment
		number = t.Mover.Stores.Membership(e).Join
	case number == 0 && !progress.HasInnerJoins:
		number = message.OutermostJoin
	}
	// The result of a LateMember must not reach another join, whose handler expects a different type.
	if r.Late.Kind != clientwire.LateMember && t.Joins.AcceptsMembers(scope.ExecutionOf(r.Route.Queue), number) {
		r.Message.Membership.Join = number
	}
	if r.Due, r.Unique = dueFollowUp, nil; r.Late.Kind == clientwire.LateHeld {
		r.Due = dueHeld
	}
	return nil
}

// Take reports whether e, which has just been committed or restored, is a late message. If so, Tick dead-letters it.
func (t *Table) Take(e *broker.Entry) bool {
	if e.Due < dueFollowUp || e.Due > dueInput {
		return false
	}
	queue.MarkSettled(e)
	t.stored = append(t.stored, e)
	return true
}

// Tick dead-letters the stored messages, once the DLQ shards are known.
func (t *Table) Tick() {
	if len(t.stored) == 0 || !t.Mover.Targets.Known() {
		return
	}
	stored := t.stored
	t.stored = nil
	for _, e := range stored {
		switch {
		case e.IsLeaving():
		case t.Executions.DiscardsMessages(e.Queue.Name):
			t.Mover.Backlog.Settle(e, t.Mover.Queues.Of(e), ledger.Discarded)
		default:
			t.Ledger.Atomically(maxCommitSize, func() { t.deadLetter(e) })
		}
	}
}

func (t *Table) deadLetter(e *broker.Entry) {
	meta, now, hasSucceeded := t.Ledger.Meta(e), t.Mover.Clock.Wall, t.Executions.RunOf(e.Queue.Name).HasSummary
	meta.Reason, meta.Error = protocol.ReasonRejected, errorText(e.Due)
	meta.LastFailure, meta.FirstFailure, meta.Due = now, now, 0
	if hasSucceeded || e.Due == dueHeld { // a redrive would run a held message without its join or signal
		meta.SetRun(noRun)
	}
	if t.Mover.DeadLetter(e, meta) && hasSucceeded {
		t.Executions.AddToSummary(e.Queue.Name, e.ID, meta.Error)
	}
}

func errorText(due int64) string {
	switch due {
	case dueInput:
		return "a close has overtaken this row of the outbox: close such a run in a transaction too"
	case dueHeld:
		return "a join or wait was emitted after its handler had returned, and cannot be redriven: make the handler wait for the code that emits, and rerun"
	default:
		return "emitted after its handler had returned: make the handler wait for the code that emits"
	}
}
