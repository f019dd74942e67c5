// Package jobend stores the on_end job of a job that has ended (docs/design/runs.md#the-on_end-job-of-a-job).
package jobend

import (
	"encoding/json"
	"log/slog"
	"time"

	"github.com/waybill-mq/waybill/internal/meshtime"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/broker"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/stores"
)

const (
	// maxCauseBytes limits protocol.RunEnd.Cause. The dead letter has the whole error.
	maxCauseBytes = 1 << 10
	// commitBytes is an upper bound on the size of an on_end job and the delivery state of a dead letter.
	commitBytes = ledger.MaxMetadataSize
	// usePrefix precedes a queue's name in the key of the metadata entry that Reporter.NoteUse writes.
	usePrefix = "end-jobs/"
)

// Reporter stores the on_end jobs of one shard's jobs. Each is committed together with the end of its job if that is in
// the ledger, and otherwise before the remote broker learns of the end. It must be used on the shard's goroutine.
type Reporter struct {
	Clock  *clock.Tick
	Log    *slog.Logger
	Ledger *ledger.Ledger
	Stores *stores.Set
	// StoreJob stages m in the ledger, for a named queue of any shard.
	StoreJob func(queueName string, m *message.Message) error
	// CauseOf refines the cause of a settlement, such as ledger.Discarded to ledger.Replaced.
	CauseOf func(e *broker.Entry, cause ledger.Counter) ledger.Counter
}

// Has reports whether e is a job with an on_end job.
func (r *Reporter) Has(e *broker.Entry) bool {
	return e.HasEndJob() || stores.IsRemote(e) && r.endJobOf(e) != ""
}

func (r *Reporter) endJobOf(e *broker.Entry) string {
	if !stores.IsRemote(e) {
		return r.Ledger.EndJob(e)
	}
	if m := r.Stores.Of(e).Message(e); m != nil {
		return m.Header(message.HeaderEndJob)
	}
	return ""
}

// Settle reports the end of e, and calls settle to remove e from its store. Has must be true for e.
func (r *Reporter) Settle(e *broker.Entry, cause ledger.Counter, settle func()) {
	end := protocol.RunEnd{Outcome: protocol.ExecutionCancelled, Reason: protocol.EndRequested}
	switch r.CauseOf(e, cause) { //nolint:exhaustive // any other cause is a cancellation
	case ledger.Acknowledged:
		end = protocol.RunEnd{Outcome: protocol.ExecutionSucceeded}
	case ledger.ExpiredUnstarted:
		end.Reason = protocol.EndExpired
	case ledger.Replaced:
		end.Reason = protocol.EndReplaced
	}
	switch stored := r.endJobOf(e); {
	case cause == ledger.Moved, e.IsLeaving(), r.Stores.Of(e).IsSuperseded(e): // another copy of the job reports its end
		settle()
	case stores.IsRemote(e):
		r.store(e, stored, end)
		_ = stores.AfterCommit(r.Ledger, func() { // it writes no value that could be too large
			if r.Stores.Entry(e.Key) == e { // otherwise the broker delivers the job again
				settle()
			}
		})
	default:
		r.Ledger.Atomically(commitBytes, func() {
			r.store(e, stored, end)
			settle()
		})
	}
}

// DeadLetter calls stage, which must stage the dead letter of e in the ledger, and reports the end of e if that returns true.
func (r *Reporter) DeadLetter(e *broker.Entry, meta *broker.Meta, stage func() bool) (isStaged bool) {
	stored, size := r.endJobOf(e), commitBytes
	if stores.IsRemote(e) {
		size = min(size+int(e.Size), r.Ledger.MaxAtomicSize())
	}
	summary, _ := message.SplitError(meta.Error)
	end := protocol.RunEnd{Outcome: protocol.ExecutionFailed, Reason: protocol.EndReason(meta.Reason), Cause: message.Truncate(summary, maxCauseBytes)}
	isSuperseded := r.Stores.Of(e).IsSuperseded(e)
	r.Ledger.Atomically(size, func() {
		if isStaged = stage(); isStaged && !isSuperseded {
			r.store(e, stored, end)
		}
	})
	return isStaged
}

func (r *Reporter) store(e *broker.Entry, stored string, end protocol.RunEnd) {
	var report protocol.EndReport
	queueName, job, err := message.DecodeEndJob(stored)
	if err == nil {
		err = json.Unmarshal(job.Body, &report)
	}
	if err == nil {
		end.ID, end.Job, end.Sequence = e.ID.String(), report.Job, int64(e.Generation)+1
		report.RunEnd = end
		job.Body, job.ID, job.PublishedAt = report.Encode(), meshtime.NewID(time.Unix(0, r.Clock.Wall)), r.Clock.Wall
		err = r.StoreJob(queueName, job)
	}
	if err != nil { // only another program on the broker can have written such a header
		r.Log.Error("failed to store the on_end job", "queue", e.Queue.Name, "message_id", e.ID, "error", err)
	}
}

// NoteUse records that a queue has had a job with an on_end job. Such a queue must be read before its broker deletes it.
func (r *Reporter) NoteUse(queueName string) {
	if !r.IsUsed(queueName) {
		_ = r.Ledger.PutMetadata(usePrefix+queueName, []byte("true"), nil) // it is small
	}
}

// IsUsed reports whether NoteUse is committed for a queue.
func (r *Reporter) IsUsed(queueName string) bool {
	return r.Ledger.Metadata(usePrefix+queueName) != nil
}

// Forget reverses NoteUse.
func (r *Reporter) Forget(queueName string) {
	if r.IsUsed(queueName) {
		_ = r.Ledger.PutMetadata(usePrefix+queueName, nil, nil) // a deletion cannot exceed the size limit
	}
}
