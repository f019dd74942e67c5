package execution

import (
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// Track adds a queue to its execution, if it belongs to one.
func (t *Table) Track(queueName string) {
	id := scope.ExecutionOf(queueName)
	if id == "" {
		return
	}
	r := t.activate(t.lookup(id))
	r.queues.add(queueName)
	r.reserved.remove(queueName)
	t.updateQueue(r, queueName)
	if r.isSealed() {
		t.checks.touch(r)
	}
}

// updateQueue copies the state of r that deliveries depend on to one of its queues.
func (t *Table) updateQueue(r *run, name string) {
	if q := t.Queues.Lookup(name); q != nil {
		q.SetMayGetFinal(!r.isClosed() || r.Final != nil)
		q.SetHalt(r.halt())
		t.Shard.SetEnded(q, r.isSealed())
	}
}

// Untrack removes a queue from its execution, unless it still has state.
func (t *Table) Untrack(queueName string) {
	r := t.of(queueName)
	if r == nil || t.Queues.Lookup(queueName) != nil || t.Ledger.Queue(queueName) != nil || t.remains.brokerOf(queueName) != "" {
		return
	}
	if r.queues.remove(queueName) {
		t.checks.touch(r)
	}
	if t.Joins.HasHeld(queueName) {
		r.reserved.add(queueName)
	}
}

// QueuesOf returns the names of an execution's queues. The caller must not modify the slice.
func (t *Table) QueuesOf(id string) []string {
	if r := t.find(id); r != nil {
		return r.queues
	}
	return nil
}

// Start records that a queue has a new message. That opens an execution, or resumes one that has failed.
func (t *Table) Start(queueName string) {
	r := t.of(queueName)
	switch {
	case r == nil:
	case r.State == "":
		t.open(r, scope.ApplicationOf(queueName))
		t.put(r)
	case r.State == protocol.ExecutionFailed && r.Summary == nil && !r.isOutOfQuota():
		t.resume(r)
	}
}

// Published is like Start for a client's message m. The first one determines the execution's user, trace and labels.
func (t *Table) Published(queueName, user string, m *message.Message) {
	if r := t.of(queueName); r != nil && r.State == "" {
		r.User, r.TraceID = user, traceOf(m)
		adoptHeaders(&r.ExecutionRecord, m)
	}
	t.Start(queueName)
}

// CheckOpen returns EXECUTION_CLOSED or LIMIT_EXCEEDED unless a queue accepts a message. parent is the queue of the
// running handler that publishes the message, or "" for any other publisher.
func (t *Table) CheckOpen(queueName, parent string) error {
	id := scope.ExecutionOf(queueName)
	if id == "" {
		return nil
	}
	switch r := t.lookup(id); {
	case !r.isClosed(), scope.ExecutionOf(parent) == id && !r.isSealed():
		return t.Routes.check(r, queueName)
	case r.State == protocol.ExecutionRunning:
		return protocol.Errorf(protocol.CodeExecutionClosed, "execution %s has all of its input, and accepts messages only from its running handlers: emit the message from a handler, or use another execution id", id)
	default:
		return protocol.Errorf(protocol.CodeExecutionClosed, "execution %s is closed (%s) and accepts no messages: use another execution id", id, r.State)
	}
}

// IsClosed reports whether a queue's execution has all of its input.
func (t *Table) IsClosed(queueName string) bool {
	r := t.of(queueName)
	return r != nil && r.isClosed()
}

// IsPurged reports whether a queue's execution is cancelled, so that its messages must be discarded.
func (t *Table) IsPurged(queueName string) bool {
	r := t.of(queueName)
	return r != nil && r.purging
}

// DiscardsMessages reports whether a queue's execution is cancelled, or has failed and cannot be resumed anymore.
func (t *Table) DiscardsMessages(queueName string) bool {
	r := t.of(queueName)
	return r != nil && r.discardsMessages()
}

func (r *run) discardsMessages() bool {
	return r.purging || r.Summary != nil && r.State == protocol.ExecutionFailed
}

// Abandon stages that a queue's execution cannot succeed, because messages are about to be removed unhandled.
func (t *Table) Abandon(queueName string) {
	if r := t.of(queueName); r != nil && !r.isSealed() && !r.Abandoned {
		t.open(r, scope.ApplicationOf(queueName))
		r.Abandoned = true
		t.put(r)
	}
}
