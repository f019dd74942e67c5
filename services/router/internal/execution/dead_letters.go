package execution

import (
	"strings"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/broker"
)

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
	if r == nil || r.State == protocol.ExecutionCancelled || r.isSealed() {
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
		t.unmarking++
		_ = t.Ledger.PutMetadata(key, nil, broker.OnCommit(func() { t.unmarking-- })) // a deletion cannot exceed the size limit
	}
}

// HasUncommittedRedrive reports whether the change of a call of UnmarkDeadLetter is still uncommitted.
func (t *Table) HasUncommittedRedrive() bool { return t.unmarking > 0 }

// restoreMarks loads the marks with the given keys.
func (t *Table) restoreMarks(keys []string) {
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
