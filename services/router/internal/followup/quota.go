package followup

import (
	"errors"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/limits"
)

// retainedKinds lists the records that only the progress of their own execution can free.
var retainedKinds = []ledger.RecordKind{ledger.RecordResult, ledger.RecordOnce, ledger.RecordHeld}

// maxRetainedRatio is the part of each quota that those records of one execution may fill, as for one queue.
const maxRetainedRatio = 0.75

// An execution fails once quotas have blocked all of its queues for one of these times.
const (
	ownLimitPatience  = time.Second      // it has reached maxRetainedRatio, so other executions cannot make room for it
	meshLimitPatience = 30 * time.Second // the retained records of its shard exceed that ratio of the shard's part
	// failedDelay then replaces refusalDelay.
	failedDelay = time.Second
)

var errRetainedLimit = protocol.Errorf(protocol.CodeQuotaExceeded, "the results and once keys of the execution fill three quarters of the memory or storage quota")

// admit returns QUOTA_EXCEEDED if b must wait for room.
func (em *Emitter) admit(b *batch) error {
	added := ledger.EstimateUsage(b.Count, b.Bytes)
	if b.ResultBytes > 0 {
		added = added.Add(ledger.RecordResult.EstimateUsage(b.ResultBytes))
	}
	consumed, isJoinMessage := em.Joins.Consumed(b.Entry)
	freed := consumed.Add(ledger.EstimateUsage(1, int64(b.Entry.Size)))
	if (isJoinMessage || b.Count == 0) && added.Memory <= freed.Memory && added.Storage <= freed.Storage {
		return nil
	}
	if !isJoinMessage { // it gets the room that the members leave, because it may be all that an outer join waits for
		b.Retained = em.Ledger.RecordUsage(scope.ExecutionOf(b.Queue.Name), retainedKinds...)
	}
	if b.Count == 0 {
		b.Retained.Memory = 0 // a result needs less memory than its message
	}
	retainsMore := b.ResultBytes > 0 || b.hasJoins || b.HasOnceKeys
	if retainsMore && em.quotaRatio(b.Retained) >= maxRetainedRatio {
		return errRetainedLimit
	}
	return em.Stager.AdmitFollowUps(&b.FollowUps)
}

// quotaRatio returns the larger of the parts of the memory quota and of the storage quota that u takes.
func (em *Emitter) quotaRatio(u wire.Usage) float64 {
	quota := em.Stager.Admission.Limits.Tracker.Quotas()
	return max(limits.Ratio(u.Memory, quota.Memory), limits.Ratio(u.Storage, quota.Storage))
}

// onQuotaExceeded fails the execution of the blocked line l, if its retained records prevent all progress.
func (em *Emitter) onQuotaExceeded(l *line, execution string) {
	if !l.isOutOfQuota {
		l.isOutOfQuota, l.outOfQuotaSince = true, em.Clock.Now
	}
	patience, retained := ownLimitPatience, em.Ledger.RecordUsage(execution, retainedKinds...)
	if !errors.Is(l.err, errRetainedLimit) {
		shardRatio := em.quotaRatio(em.Ledger.TotalRecordUsage(retainedKinds...)) * float64(em.Shards)
		memory, storage := em.Stager.Admission.Limits.Tracker.Ratios(retained)
		if retained.Memory == 0 || shardRatio < maxRetainedRatio || max(memory, storage) < 1 {
			return
		}
		patience = meshLimitPatience
	}
	if !em.canProgress(execution, patience) && em.Executions.FailForQuota(execution, retained) {
		l.retryAt = em.Clock.Now + int64(failedDelay)
	}
}

// canProgress reports whether an execution has work that quotas have not blocked for the given time.
func (em *Emitter) canProgress(execution string, patience time.Duration) bool {
	if em.Joins.IsReleasing(execution) || em.Joins.IsDeleting(execution) || len(em.Ledger.RecordsOf(execution, ledger.RecordAbsence)) > 0 {
		return true
	}
	return slices.ContainsFunc(em.Executions.QueuesOf(execution), func(name string) bool {
		q := em.Queues.Lookup(name)
		if q == nil {
			return false
		}
		if l := em.lines[q]; l != nil && l.isOutOfQuota {
			return em.Clock.Now < l.outOfQuotaSince+int64(patience) || q.InFlight() > 0
		}
		messages, _ := q.StoredSize()
		return messages > 0
	})
}
