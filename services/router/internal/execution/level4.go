package execution

import (
	"strings"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
)

// An execution that began at format level 4 has no records of its items. Its outcome follows from counters and depths.
// It can stay open indefinitely, so an upgraded mesh can still hold one.

// markPrefix starts the metadata key of a mark. A message id, a newline and a queue name follow.
const markPrefix = "dead-letter/"

// deadLetterMarks holds one metadata key for each message of an execution that was dead-lettered on a remote broker
// and has not returned to the shard. An execution with a mark cannot succeed, even if the broker loses the dead letter.
//
// The counters cannot replace the marks: after a crash, a deleted dead letter and an acknowledgment whose count was
// lost cause the same shortfall.
type deadLetterMarks map[string]struct{}

func markKey(queueName string, id protocol.MessageID) string {
	return markPrefix + id.String() + "\n" + queueName
}

func (r *run) addMark(key string) {
	if r.marks == nil {
		r.marks = make(deadLetterMarks)
	}
	r.marks[key] = struct{}{}
}

// dropNeedlessMarks deletes r's marks if its record, which must be committed, already rules out success.
func (r *run) dropNeedlessMarks(l *ledger.Ledger) {
	if r.Abandoned || r.isSealed() {
		for key := range r.marks {
			_ = l.PutMetadata(key, nil, nil) // a deletion cannot exceed the size limit
		}
		r.marks = nil
	}
}

// MarkDeadLetter durably records that a message is about to be dead-lettered on a remote broker, and then calls write.
func (t *Table) MarkDeadLetter(queueName string, id protocol.MessageID, write func()) {
	r := t.of(queueName)
	if r == nil || r.Exact || r.State == protocol.ExecutionCancelled || r.isSealed() {
		write()
		return
	}
	key := markKey(queueName, id)
	var value []byte // an abandoned execution needs no mark, but its dead letters must stay in order
	if !r.Abandoned {
		value = []byte{1}
		r.addMark(key)
	}
	_ = t.Ledger.PutMetadata(key, value, broker.OnCommit(write)) // a queue name is far below the size limit
}

// UnmarkDeadLetter stages that a message is back in its queue, if it was dead-lettered on a remote broker.
func (t *Table) UnmarkDeadLetter(queueName string, id protocol.MessageID) {
	r := t.of(queueName)
	if r == nil || len(r.marks) == 0 {
		return
	}
	key := markKey(queueName, id)
	if _, found := r.marks[key]; found {
		delete(r.marks, key)
		_ = t.Ledger.PutMetadata(key, nil, nil) // a deletion cannot exceed the size limit
	}
}

// restoreMarks loads the marks from the ledger's metadata.
func (t *Table) restoreMarks() {
	var keys []string
	for key := range t.Ledger.AllMetadata() {
		if strings.HasPrefix(key, markPrefix) {
			keys = append(keys, key)
		}
	}
	if len(keys) == 0 {
		return
	}
	for _, key := range keys {
		_, queueName, _ := strings.Cut(key, "\n")
		r := t.activate(t.lookup(scope.ExecutionOf(queueName)))
		r.addMark(key)
		r.dropNeedlessMarks(t.Ledger)
		t.touch(r)
	}
	for e := range t.Ledger.Entries() { // a crash can separate a redrive by the dlq service from the mark's deletion
		t.UnmarkDeadLetter(e.Queue.Name, e.ID)
	}
}

// BeforePurge must be called before an operator purges a queue. It abandons an execution that has no record of each item.
func (t *Table) BeforePurge(queueName string) {
	if r := t.of(queueName); r != nil && !t.isTracked(r) {
		t.Abandon(queueName)
	}
}

// hasLostDeadLetters reports whether the execution is empty although a dead letter was never redriven.
func (c *snapshot) hasLostDeadLetters() bool { return c.hasMarks && c.isIdle() && c.total().Dead == 0 }

// RequireExact returns UNSUPPORTED unless an execution, which may be new, is exact. feature is a plural, such as "joins".
func (t *Table) RequireExact(id, feature string) error {
	if r := t.lookup(id); r.State != "" && !r.Exact {
		return protocol.Errorf(protocol.CodeUnsupported, "%s are not available in execution %s, which began before the upgrade of the mesh was finalized: use a new execution", feature, id)
	}
	return nil
}

// concludeCounted is the part of conclude for an idle, closed execution that is not exact.
func (t *Table) concludeCounted(r *run, c *snapshot) {
	switch dead := c.total().Dead; {
	case r.State == protocol.ExecutionFailed, c.hasLostDeadLetters():
		if dead == 0 { // they are gone without a redrive, which would have resumed r
			r.Abandoned = true
			t.end(r, c, protocol.ExecutionFailed)
		}
	case dead > 0 || r.Abandoned:
		t.end(r, c, protocol.ExecutionFailed)
	default:
		t.end(r, c, protocol.ExecutionSucceeded)
	}
}
