package execution

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/waybill-mq/waybill/internal/wire/format"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/invariant"
)

// successors is the life cycle of an execution. A running one enters its state again when its final stage is stored.
// cleaner.forget deletes the record of one that has ended, which frees its id.
var successors = map[protocol.ExecutionState][]protocol.ExecutionState{
	"":                        {protocol.ExecutionOpen},
	protocol.ExecutionOpen:    {protocol.ExecutionRunning, protocol.ExecutionCancelled},
	protocol.ExecutionRunning: {protocol.ExecutionRunning, protocol.ExecutionSucceeded, protocol.ExecutionFailed, protocol.ExecutionCancelled},
	protocol.ExecutionFailed:  {protocol.ExecutionRunning, protocol.ExecutionSucceeded, protocol.ExecutionCancelled},
}

// transition is the only function that changes the State of an execution. It also sets the fields that follow from the
// new state, and stops the queues of an execution that has failed or was cancelled. reason and cause are empty unless
// something other than its items ends the execution. The caller must stage the record.
func (t *Table) transition(r *run, to protocol.ExecutionState, reason protocol.EndReason, cause string) {
	from, now := r.State, t.nowMs()
	if invariant.IsEnabled() && !slices.Contains(successors[from], to) {
		invariant.Fail(fmt.Errorf("invalid transition of execution %s from %q to %q", r.id, from, to))
	}
	r.State, r.Reason, r.Cause = to, reason, cause
	switch to {
	case protocol.ExecutionOpen:
		r.Started, r.isLocal = now, true
		r.TakesSignals = t.Ledger.Require(format.SignalQueues) == nil
	case protocol.ExecutionRunning:
		r.Closed, r.Ended, r.FailedItems = cmp.Or(r.Closed, now), 0, 0
		r.isResumed = from == protocol.ExecutionFailed
	case protocol.ExecutionSucceeded:
		r.Ended = now
	case protocol.ExecutionFailed, protocol.ExecutionCancelled:
		r.Closed, r.Ended = cmp.Or(r.Closed, now), now
		t.halt(r)
		t.byApplication.failures.note(r)
	}
}

// open makes r an open execution of the given application, unless it has a state.
func (t *Table) open(r *run, application string) {
	if r.State == "" {
		r.Application = application
		t.transition(r, protocol.ExecutionOpen, "", "")
	}
}

// resume stages that an execution which was idle has messages again.
func (t *Table) resume(r *run) {
	t.transition(r, protocol.ExecutionRunning, "", "")
	t.put(r)
}

// isSealed reports whether r accepts no message from any source.
func (r *run) isSealed() bool { return r.purging || r.Summary != nil }

func (r *run) isClosed() bool { return r.State != "" && r.State != protocol.ExecutionOpen }

// halt returns which of r's queues deliver nothing. The thresholds of backpressure vary, and a failed execution would otherwise
// resume whenever they rise.
func (r *run) halt() queue.Halt {
	switch {
	case r.State == protocol.ExecutionCancelled, r.discardsMessages(), r.isOutOfQuota():
		return queue.HaltAll
	case r.State == protocol.ExecutionFailed:
		return queue.HaltFeeders
	default:
		return queue.HaltNone
	}
}

// halt stops the queues of r, which has just failed or been cancelled, without waiting for the commit.
func (t *Table) halt(r *run) {
	for _, name := range r.queues {
		if q := t.Queues.Lookup(name); q != nil {
			q.SetHalt(r.halt())
		}
	}
}

func (r *run) isOutOfQuota() bool {
	return r.State == protocol.ExecutionFailed && r.Reason == protocol.EndQuota
}

// isTracked reports whether the outcome of r depends on the records of its items.
func (r *run) isTracked() bool {
	return r.State != "" && r.State != protocol.ExecutionCancelled && r.Summary == nil
}
