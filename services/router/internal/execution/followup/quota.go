package followup

import (
	"cmp"
	"errors"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
)

// retainedKinds lists the records that only the progress of their own execution can free.
var retainedKinds = []ledger.RecordKind{ledger.RecordResult, ledger.RecordOnce, ledger.RecordHeld, ledger.RecordWait}

// maxRetainedRatio is the part of each quota that those records of one execution may fill, as for one queue.
const maxRetainedRatio = 0.75

// minUserRatio is the part of a quota below which a user is not considered to have filled it.
const minUserRatio = 0.125

// An execution fails once quotas have blocked all of its queues for one of these times.
const (
	ownLimitPatience  = time.Second      // it has reached maxRetainedRatio, so other executions cannot make room for it
	meshLimitPatience = 30 * time.Second // see Emitter.causesShortage
	// failedDelay then replaces refusalDelay.
	failedDelay = time.Second
)

var errRetainedLimit = protocol.Errorf(protocol.CodeQuotaExceeded, "the results and once keys of the execution fill three quarters of the memory quota or the storage quota")

// assignUser sets the user who is charged for b, and returns the Publisher and Owner of its follow-ups. That is the user
// of the execution, because a worker can serve several tenants.
func (em *Emitter) assignUser(b *batch) (publisher string, owner uint32) {
	if b.Worker != nil {
		if user, _ := clientwire.SplitWorker(b.Worker.ID); user != protocol.LocalUser {
			publisher = user
		}
	}
	b.User = publisher
	if em.Stager.Admission.Limits.PerUser {
		b.User = cmp.Or(em.Executions.UserOf(scope.ExecutionOf(b.Queue.Name)), publisher)
	}
	if b.User != publisher {
		owner = message.PublisherHash(b.User)
	}
	return publisher, owner
}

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

func (em *Emitter) quotaRatio(u wire.Usage) float64 { return em.Stager.Admission.Limits.QuotaRatio(u) }

// onQuotaExceeded fails the execution of the blocked line l, if its retained records prevent all progress.
func (em *Emitter) onQuotaExceeded(l *line, execution string) {
	if !l.isOutOfQuota {
		l.isOutOfQuota, l.outOfQuotaSince = true, em.Clock.Now
	}
	patience, retained := ownLimitPatience, em.Ledger.RecordUsage(execution, retainedKinds...)
	if !errors.Is(l.err, errRetainedLimit) {
		if retained.Memory == 0 || !em.causesShortage(l.user, retained) {
			return
		}
		patience = meshLimitPatience
	}
	if !em.canProgress(execution, patience) && em.Executions.FailForQuota(execution, retained) {
		l.retryAt = em.Clock.Now + int64(failedDelay)
	}
}

// causesShortage reports whether an execution with the given retained records is a main cause of a full quota. That is
// so if its user's blocked executions fill the shard's part of the quota with such records, and it is among the largest.
// Any other execution waits.
func (em *Emitter) causesShortage(user string, retained wire.Usage) bool {
	ad := em.Stager.Admission
	share := ad.ShareOf(user, wire.Usage{})
	memory, storage := ad.Limits.Tracker.RatiosFor(retained, share)
	if max(memory, storage) < 1 || share.User != "" && em.quotaRatio(share.Usage) < minUserRatio {
		return false
	}
	if em.Clock.Now >= em.blocked.expires {
		em.countBlocked()
	}
	return em.blocked.byUser[user].blames(em.quotaRatio(retained), em.Shards)
}

// blockedUsers describes the executions of a shard that wait for a quota.
type blockedUsers struct {
	byUser  map[string]blockedRuns
	expires int64 // a clock.Clock value
}

// blockedRuns holds the parts of the quotas that the retained records of one user's blocked executions take.
type blockedRuns struct{ total, largest float64 }

func (r blockedRuns) blames(ratio float64, shards int) bool {
	return r.total*float64(shards) >= maxRetainedRatio && ratio >= r.largest/2
}

func (em *Emitter) countBlocked() {
	users := make(map[string]string) // by execution
	for q, l := range em.lines {
		if l.isOutOfQuota {
			users[scope.ExecutionOf(q.Name)] = l.user
		}
	}
	em.blocked = blockedUsers{make(map[string]blockedRuns), em.Clock.Now + int64(failedDelay)}
	for execution, user := range users {
		runs, ratio := em.blocked.byUser[user], em.quotaRatio(em.Ledger.RecordUsage(execution, retainedKinds...))
		em.blocked.byUser[user] = blockedRuns{runs.total + ratio, max(runs.largest, ratio)}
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
		return messages > 0 || em.Executions.Items.Counts(name).Pending > 0
	})
}
