package execution

import (
	"cmp"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/quota"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

const (
	// maxExpiriesPerTick keeps the expiry of many summaries from delaying deliveries.
	maxExpiriesPerTick = 4096
	// memoryPerSummary estimates the bytes of memory of an element of summaries.
	memoryPerSummary = 320
	// evictionWarningInterval is the least time between two warnings of a shard about one user.
	evictionWarningInterval = 10 * time.Minute
)

// retainedRecords lists the kinds of records that are kept with a summary. The input is deleted first, so that a
// missing result means an empty one for as long as the input exists.
var retainedRecords = []ledger.RecordKind{ledger.RecordInput, ledger.RecordOutput, ledger.RecordSignal}

// retention keeps the executions that have a summary until their retention ends. The recent ones are in the ledger, and the
// others move to the history. Until the mesh's format level allows that, they are evicted instead.
type retention struct {
	summaries

	table    *Table
	isMoving bool
}

// retain starts the retention of r, whose summary is a record of the given size. It waits for the commit, because the
// result may be part of it.
func (rt *retention) retain(r *run, size int) {
	if isDiagnostic(r.id) {
		return
	}
	r.afterCommit(func() {
		own := wire.Usage{Memory: int64(size + len(r.id) + ledger.MemoryPerMetadata + memoryPerSummary), Storage: int64(size)}
		rt.add(r, own.Add(r.SkippedUsage).Add(rt.table.Ledger.RecordUsage(r.id, retainedRecords...)), rt.table.Clock)
	})
}

// admit returns an error unless a user may cancel an execution that does not exist, which creates only a summary.
func (rt *retention) admit(id, user string) error {
	t := rt.table
	if isDiagnostic(id) {
		return nil
	}
	limit := 2 * t.SummaryBytes // evicted summaries stay for MinRetention
	own := t.Ledger.AccountUsage(message.PublisherHash(user), t.Clock.Wall)
	switch {
	case t.History.IsEnabled():
		return t.Stager.Admission.CheckRecord(user, 0)
	case rt.bytes <= limit, user != "" && quota.MinimumShareRatio(own.Memory, rt.bytes, limit) < 1:
		return nil
	default:
		return protocol.Errorf(protocol.CodeLimitExceeded, "too many executions have ended recently, and execution %s, which has no messages, was not created: try again in %v", id, MinRetention)
	}
}

// tick moves, evicts and deletes the summaries that are due.
func (rt *retention) tick() {
	t := rt.table
	rt.moveExcess()
	for n := 0; n < maxExpiriesPerTick && !rt.isPruned; n++ {
		s := rt.firstExcess(rt.room(), t.Clock.Now, t.History.IsEnabled())
		if s == nil {
			break
		}
		if rt.evictSkips(s) {
			t.checks.touch(t.activate(t.lookup(s.execution())))
			continue
		}
		rt.warnOfEviction(s)
		rt.deletePayloads(s)
	}
	for range maxExpiriesPerTick {
		if key, ok := rt.evictions.TakeDue(t.Clock.Now); ok {
			rt.deletePayloads(key.get())
		} else if s := rt.takeFreeable(t.Clock.Now); s != nil {
			rt.expire(s)
		} else {
			return
		}
	}
}

// room returns what the summaries in the ledger may use before they lose their skipped dead letters. That is nothing once the history
// takes half of a quota, so that those are gone before new work is refused.
func (rt *retention) room() wire.Usage {
	t := rt.table
	limit, used := t.Quota.ShardQuota(), t.History.Usage()
	if _, isShort := quota.Exceeded(used.Add(used), limit); isShort {
		return wire.Usage{Memory: 1}
	}
	return wire.Usage{Memory: t.SummaryBytes, Storage: limit.Storage / storageDivisor}
}

// deletePayloads evicts s, and deletes its input, its result and its skipped dead letters.
func (rt *retention) deletePayloads(s *summary) {
	t := rt.table
	rt.evict(s)
	t.Ledger.DeleteRecords(s.execution(), retainedRecords...)
	if s.hasSkips {
		t.checks.touch(t.activate(t.lookup(s.execution())))
	}
}

func (rt *retention) warnOfEviction(s *summary) {
	t := rt.table
	if t.Clock.Now < s.share.nextWarning {
		return
	}
	s.share.nextWarning = t.Clock.Now + int64(evictionWarningInterval)
	t.Log.Warn("ended executions fill their user's share; deleting the oldest early (run `waybill mesh upgrade finalize` to keep them on disk)",
		"shard", t.Name(), "user", s.share.user, "execution", s.execution())
}

// expire frees the id of an evicted execution, or tries again later if some of its state remains.
func (rt *retention) expire(s *summary) {
	t, id := rt.table, s.execution()
	// A released execution has nothing in its record that isClean needs, and decoding that is slow.
	r := cmp.Or(t.active[id], &run{id: id, Application: s.key.group.application})
	switch {
	case t.Ledger.DeleteRecords(id, retainedRecords...):
		rt.evicted.Add(expiry{t.Clock.Now + int64(minCheckInterval), s.key})
	case !t.remains.isClean(r) || r.isQuerying || t.EndJobs.IsHolding(id): // the cleanup may send requests
		rt.evicted.Add(expiry{t.Clock.Now + int64(MinRetention), s.key})
		t.checks.touch(t.activate(t.lookup(id)))
	default:
		rt.remove(s)
		t.cleaner.forget(r)
	}
}

// describe sets the fields of r's status that depend on its retention.
func (rt *retention) describe(status *protocol.ExecutionStatus, r *run) {
	t := rt.table
	if r.Summary == nil {
		status.CanRerun = r.StartDigest != ""
		return
	}
	s := rt.find(r) // nil until the summary is committed, and after it has moved
	if r.archived != nil && !r.archived.hasPayloads(r, t.nowMs()) ||
		s != nil && (s.share == nil || r.StartDigest != "" && len(t.Ledger.RecordsOf(r.id, ledger.RecordInput)) == 0) {
		return
	}
	status.CanRerun, status.KeptUntil = r.StartDigest != "", timeOf(r.keptUntil())
	if s != nil && t.Clock.Now < s.share.nextWarning && status.CanRerun && !t.History.IsEnabled() {
		status.Warnings = append(status.Warnings, "its user's ended executions fill their share, so its input and result may be deleted early")
	}
}
