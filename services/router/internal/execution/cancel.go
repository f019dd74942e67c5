package execution

import (
	"cmp"
	"slices"

	"github.com/waybill-mq/waybill/pkg/protocol"
)

// cancel applies a user's request to cancel r.
func (q *request) cancel(r *run) error {
	t := q.table
	switch r.State {
	case protocol.ExecutionCancelled:
		return nil
	case protocol.ExecutionSucceeded:
		return protocol.Errorf(protocol.CodeConflict, "execution %s has succeeded and has no messages, so there is nothing to cancel", r.id)
	case "":
		if err := t.checkEarlyCancel(r, q.Sender); err != nil {
			return err
		}
		if err := t.retention.admit(r.id, q.User); err != nil {
			return err
		}
		t.open(r, t.ownerOf(r, q.Sender))
		r.User = q.User
	default:
	}
	t.stageCancel(r, q.CancelledBy, protocol.EndRequested, cmp.Or(q.CancelledBy, "a client")+" requested the cancellation")
	return nil
}

// stageCancel stages the cancellation of r. Its messages are discarded after the commit.
func (t *Table) stageCancel(r *run, actor string, reason protocol.EndReason, cause string) {
	t.transition(r, protocol.ExecutionCancelled, reason, cause)
	r.beginPurge().actor, r.Final, r.Elsewhere = actor, nil, r.Elsewhere || r.KeepsDeadLetters
	r.KeepsDeadLetters = reason == protocol.EndDeadline && slices.ContainsFunc(r.queues, func(name string) bool { return t.remains.mayHaveDeadLetters(r, name) })
	t.retention.update(r, t.Clock)
	t.Ledger.Atomically(outcomeSize, func() {
		t.reportOutcome(r, reason, cause)
		t.put(r)
	})
	r.notify()
}
