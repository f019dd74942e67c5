package failure

import (
	"bytes"
	"cmp"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/shard/snapshot"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/delivery"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

// PausedAdmin lists, releases and cancels the delayed messages that a shard holds itself,
// such as FIFO messages in backoff.
type PausedAdmin struct {
	Clock      *clock.Tick
	Ledger     Ledger
	Stores     *stores.Set
	Queues     *queue.Table
	Backlog    *queue.Backlog
	Tracker    *delivery.Tracker
	Executions shardenv.Executions

	// releasing holds the entries whose release is being committed, oldest first.
	releasing []*broker.Entry
}

// List returns a page of the paused messages that match q, by due time.
func (pa *PausedAdmin) List(q *shardhost.PausedListRequest) (page shardhost.PausedPage) {
	compare := func(a, b *broker.Entry) int {
		return cmp.Or(cmp.Compare(a.Due, b.Due), bytes.Compare(a.ID[:], b.ID[:]))
	}
	cursor := &broker.Entry{Due: q.AfterDue, ID: q.AfterID}
	var entries []*broker.Entry
	for _, e := range pa.candidates(q.Queue, q.Execution) {
		if !shardhost.MatchesScope(e.Queue.Name, q.Queue, q.Topic, q.Execution) {
			continue
		}
		page.Total++
		if compare(e, cursor) > 0 && (q.Function == "" || q.Function == pa.Stores.FunctionOf(e)) {
			entries = shardhost.InsertBounded(entries, e, max(q.Limit, 1)+1, compare)
		}
	}
	for _, e := range entries[:min(len(entries), max(q.Limit, 1))] {
		page.Messages = append(page.Messages, describePaused(pa.Stores.Of(e), e))
	}
	page.More = len(page.Messages) < len(entries)
	return page
}

// candidates returns the paused messages of a queue, or else of an execution, or all if both are empty.
func (pa *PausedAdmin) candidates(queueName, execution string) []*broker.Entry {
	switch {
	case queueName != "":
		return pa.Backlog.PausedIn(queueName)
	case execution != "":
		return pa.Backlog.PausedIn(pa.Executions.QueuesOf(execution)...)
	default:
		return pa.Backlog.PausedEntries()
	}
}

// snapshotName returns the name under which a snapshot holds e. That of its queue holds the ready messages.
func snapshotName(e *broker.Entry) string { return "paused " + e.Queue.Name }

// Count returns the number and the snapshot of the paused messages that step selects.
func (pa *PausedAdmin) Count(step *shardhost.AdminBatch) (result shardhost.AdminBatchResult, err error) {
	counted := snapshot.Set{}
	byKey := func(a, b *broker.Entry) int { return cmp.Compare(a.Key, b.Key) }
	for _, e := range slices.SortedFunc(slices.Values(pa.candidates(step.Queue, step.Execution)), byKey) {
		if shardhost.MatchesScope(e.Queue.Name, step.Queue, step.Topic, step.Execution) {
			keys := counted[snapshotName(e)]
			keys.Add(e.Key, false)
			counted[snapshotName(e)] = keys
			result.Count++
		}
	}
	result.Snapshot, err = step.Scope().Encode(counted)
	return result, err
}

// Apply releases or cancels the paused messages that step selects. Once the changes are committed,
// it calls committed with the number of affected messages.
func (pa *PausedAdmin) Apply(step *shardhost.AdminBatch, committed func(n int64)) error {
	counted, err := step.Scope().Decode(step.Snapshot)
	if err != nil {
		return err
	}
	released, cancelled := 0, 0
	for _, e := range pa.Backlog.ExtractPaused(pa.candidates(step.Queue, step.Execution), func(e *broker.Entry) bool {
		return (step.ID == protocol.MessageID{} || step.ID == e.ID) && shardhost.MatchesScope(e.Queue.Name, step.Queue, step.Topic, step.Execution) &&
			counted.Allows(snapshotName(e), e.Key)
	}) {
		pa.Backlog.RecordDelaySpan(e)
		switch {
		case step.Action == shardhost.OpCancel:
			pa.Tracker.ForgetRequeues(e)
			pa.Backlog.Settle(e, pa.Queues.Of(e), ledger.Discarded)
			cancelled++
		case pa.release(e, step.Actor):
			released++
		default:
			pa.Backlog.Pause(e)
		}
	}
	if released+cancelled == 0 {
		committed(0)
		return nil
	}
	return stores.AfterCommit(pa.Ledger, func() {
		pa.releasing = slices.Delete(pa.releasing, 0, released)
		committed(int64(released + cancelled))
	})
}

// release writes to e's store that e is due now, and reports whether the store accepted the write.
// As after a failed delivery, e becomes deliverable only once the write is committed.
func (pa *PausedAdmin) release(e *broker.Entry, actor string) bool {
	store := pa.Stores.Of(e)
	meta := store.Meta(e)
	meta.Due = 0
	meta.AddEvent(message.Event{Kind: message.EventReleased, At: pa.Clock.Wall, Generation: e.Generation, Attempt: e.Attempt, Actor: actor})
	if !store.Return(e, meta) {
		return false
	}
	pa.Tracker.HoldUntilRecorded(e)
	pa.releasing = append(pa.releasing, e)
	return true
}

// Uncommitted returns the released entries that are not deliverable yet. They keep their
// position in their FIFO groups.
func (pa *PausedAdmin) Uncommitted() []*broker.Entry {
	return slices.DeleteFunc(slices.Clone(pa.releasing), func(e *broker.Entry) bool { return !delivery.IsRecording(e) })
}

// describePaused describes e without reading the log. If the body is not cached, the
// publish time comes from the message id and the size includes the headers.
func describePaused(store broker.Store, e *broker.Entry) wire.DelayedMessage {
	m, meta, size := store.Message(e), store.Meta(e), int(e.Size)
	if m != nil {
		size = len(m.Body)
	} else {
		m = &broker.Message{ID: e.ID, PublishedAt: time.Unix(e.ID.Time().UnixTime()).UnixNano()}
	}
	if last, ok := message.LastEvent(m, &meta); ok && last.Kind == message.EventAttempt {
		meta.Error, meta.Source, meta.LastFailure = cmp.Or(last.Error, string(last.Outcome)), last.Subscription, last.At
	}
	meta.Queue = e.Queue.Name
	described := shardhost.DescribeDelayed(m, &meta)
	described.SizeBytes, described.Function = size, cmp.Or(described.Function, e.Function())
	return described
}
