package execution

import (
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
	memoryPerSummary = 256
	// evictionWarningInterval is the least time between two warnings of a shard about one user.
	evictionWarningInterval = 10 * time.Minute
)

// retainedRecords lists the kinds of records that are kept with a summary. The input is deleted first, so that a
// missing result means an empty one for as long as the input exists.
var retainedRecords = []ledger.RecordKind{ledger.RecordInput, ledger.RecordOutput, ledger.RecordSignal}

// retain starts the retention of r, whose summary is a record of the given size. It waits for the commit, because the
// result may be part of it.
func (t *Table) retain(r *run, size int) {
	if isDiagnostic(r.id) {
		return
	}
	r.afterCommit(func() {
		own := wire.Usage{Memory: int64(size + len(r.id) + ledger.MemoryPerMetadata + memoryPerSummary), Storage: int64(size)}
		t.summaries.add(r, own.Add(r.SkippedUsage).Add(t.Ledger.RecordUsage(r.id, retainedRecords...)), t.Clock)
	})
}

// hasRoomForSummary reports whether a user may create an execution that consists only of a summary.
func (t *Table) hasRoomForSummary(user string) bool {
	limit := 2 * t.SummaryBytes // evicted summaries stay for minRetention
	if t.summaries.bytes <= limit {
		return true
	}
	own := t.Ledger.AccountUsage(message.PublisherHash(user), t.Clock.Wall)
	return user != "" && quota.MinimumShareRatio(own.Memory, t.summaries.bytes, limit) < 1
}

// expireSummaries deletes the ended executions that are too old or exceed their user's share.
func (t *Table) expireSummaries() {
	ss := &t.summaries
	for n := 0; n < maxExpiriesPerTick && !ss.isPruned; n++ {
		s := ss.firstExcess(wire.Usage{Memory: t.SummaryBytes, Storage: t.Quota.ShardQuota().Storage / storageDivisor}, t.Clock.Now)
		if s == nil {
			break
		}
		if ss.evictSkips(s) {
			t.touch(t.activate(t.lookup(s.execution())))
			continue
		}
		t.warnOfEviction(s)
		t.evict(s)
	}
	for range maxExpiriesPerTick {
		if key, ok := ss.evictions.TakeDue(t.Clock.Now); ok {
			t.evict(key.get())
		} else if s := ss.takeFreeable(t.Clock.Now); s != nil {
			t.expire(s)
		} else {
			return
		}
	}
}

func (t *Table) evict(s *summary) {
	t.summaries.evict(s)
	t.Ledger.DeleteRecords(s.execution(), retainedRecords...)
	if s.hasSkips {
		t.touch(t.activate(t.lookup(s.execution())))
	}
}

func (t *Table) warnOfEviction(s *summary) {
	if t.Clock.Now < s.share.nextWarning {
		return
	}
	s.share.nextWarning = t.Clock.Now + int64(evictionWarningInterval)
	t.Log.Warn("ended executions fill their user's share; deleting the oldest early (lower their retention, or add memory or storage)",
		"shard", t.Name(), "user", s.share.user, "execution", s.execution())
}

// expire frees the id of an evicted execution, or tries again later if some of its state remains.
func (t *Table) expire(s *summary) {
	id := s.execution()
	r := t.active[id]
	if r == nil { // it was released, so its record has nothing that isClean needs, and decoding that is slow
		r = &run{id: id, Application: s.key.group.application}
	}
	if t.Ledger.DeleteRecords(id, retainedRecords...) || !t.isClean(r) || r.isQuerying || t.EndJobs.IsHolding(id) {
		t.summaries.evicted.Add(expiry{t.Clock.Now + int64(minRetention), s.key})
		t.touch(t.activate(t.lookup(id)))
		return
	}
	t.summaries.remove(s)
	t.forget(r)
}

// describeRetention sets the fields of r's status that depend on its retention.
func (t *Table) describeRetention(status *protocol.ExecutionStatus, r *run) {
	if r.Summary == nil {
		status.CanRerun = r.StartDigest != ""
		return
	}
	s := t.summaries.find(r) // nil until the summary is committed
	if s != nil && (s.share == nil || r.StartDigest != "" && len(t.Ledger.RecordsOf(r.id, ledger.RecordInput)) == 0) {
		return
	}
	status.CanRerun, status.KeptUntil = r.StartDigest != "", timeOf(r.keptSince()).Add(r.retention())
	if s != nil && t.Clock.Now < s.share.nextWarning && status.CanRerun {
		status.Warnings = append(status.Warnings, "its user's ended executions fill their share, so its input and result may be deleted early")
	}
}
