package join

import (
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

// These limits keep a large number of joins or results from delaying the shard's other work.
const (
	maxStepsPerTick = 1024
	maxDeletions    = 4096    // uncommitted
	maxLoadBytes    = 4 << 20 // of held messages that are being read
	maxBacklog      = 16 << 20
)

// retryDelay is the pause after a release has failed.
const retryDelay = time.Second

// releaseOverhead is an upper bound on the bytes that a release adds to a held message, including the ledger's estimate
// for three headers.
const releaseOverhead = 1 << 10

// schedule lists the joins that have work to do. A join is in at most one list, or is being loaded.
type schedule struct {
	ready     []*join
	ended     []*join
	postponed []*join // they are reviewed at retryAt
	retryAt   int64

	deletions int // of records, uncommitted
	loadBytes int
}

// review schedules j's next step, if it has one. The step runs in Tick, because the counts are inconsistent while one
// entry is replacing another.
func (t *Table) review(j *join) {
	if isReady := j.isWaiting && !j.hasMembers(); isReady != j.isReady {
		if j.isReady = isReady; isReady {
			j.group.ready++
		} else {
			j.group.ready--
		}
	}
	switch s := &t.schedule; {
	case j.isScheduled:
	case j.canRelease():
		j.isScheduled, s.ready = true, append(s.ready, j)
	case j.hasEnded() && (len(j.results)+len(j.skipCounts) > 0 || j.isEmpty()):
		j.isScheduled, s.ended = true, append(s.ended, j)
	}
}

func (j *join) canRelease() bool { return j.isReady && j.held != nil }

func (j *join) isEmpty() bool { return j.consumers == 0 && j.records == 0 && !j.hasMembers() }

// finishStep lets j be scheduled again.
func (t *Table) finishStep(j *join) {
	j.isScheduled = false
	t.review(j)
}

// Tick releases the joins whose members have finished, and deletes the results that were consumed. It runs before the
// ledger's next commit, so a release normally shares the commit of the last member's acknowledgment.
func (t *Table) Tick() {
	s := &t.schedule
	for len(s.postponed) > 0 && s.retryAt <= t.Clock.Now {
		t.finishStep(takeFirst(&s.postponed))
	}
	for n := 0; n < maxStepsPerTick && t.canStartRelease(); n++ {
		t.load(takeFirst(&s.ready))
	}
	for n := 0; n < maxStepsPerTick && t.canDelete(); n++ {
		t.delete(takeFirst(&s.ended))
	}
}

// NextDeadline returns when Tick must run next. It must also run after each commit and each read.
func (t *Table) NextDeadline() int64 {
	switch {
	case t.canStartRelease(), t.canDelete():
		return t.Clock.Now
	case len(t.schedule.postponed) > 0:
		return t.schedule.retryAt
	default:
		return clock.Never
	}
}

func (t *Table) canStartRelease() bool {
	return len(t.schedule.ready) > 0 && t.schedule.loadBytes < maxLoadBytes && t.Ledger.Backlog() < maxBacklog
}

func (t *Table) canDelete() bool {
	return len(t.schedule.ended) > 0 && t.schedule.deletions < maxDeletions
}

func takeFirst(list *[]*join) *join {
	j := (*list)[0]
	(*list)[0], *list = nil, (*list)[1:]
	return j
}

// load gets j's held message from the cache or the log, and releases it.
func (t *Table) load(j *join) {
	if !j.canRelease() {
		t.finishStep(j)
		return
	}
	if m := t.Ledger.Message(j.held); m != nil {
		t.onLoaded(j, m, nil)
		return
	}
	size := int(j.held.Size) + releaseOverhead
	t.schedule.loadBytes += size
	t.Reader.Load(t.Ledger, []*ledger.Entry{j.held},
		func(_ int, _ *ledger.Entry, m *message.Message, _ message.Meta, err error) { t.onLoaded(j, m, err) },
		func() { t.schedule.loadBytes -= size })
}

func (t *Table) onLoaded(j *join, m *message.Message, err error) {
	switch {
	case !j.canRelease():
	case t.Shard.IsDiscarding(j.group.execution):
		t.Ledger.DeleteRecord(j.held)
	case m != nil:
		err = t.release(j, *m)
	}
	if err == nil {
		t.finishStep(j)
		return
	}
	if s := &t.schedule; len(s.postponed) == 0 {
		s.retryAt = t.Clock.Now + int64(retryDelay)
		t.Log.Warn("failed to release the message of a join; retrying", "queue", j.queue, "error", err)
	}
	t.schedule.postponed = append(t.schedule.postponed, j)
}

// release replaces j's held message with m, a copy, in one commit.
func (t *Table) release(j *join, m message.Message) (err error) {
	t.setHeaders(j, &m)
	j.nameSignal(m.Headers)
	m.PublishedAt = t.Clock.Wall
	t.Ledger.Atomically(int(m.Size())+releaseOverhead, func() {
		if err = t.Shard.Release(j.queue, &m); err != nil {
			return
		}
		t.Ledger.DeleteRecord(j.held)
		if outer := m.Membership.Join; outer != 0 && j.skipped > 0 {
			err = t.AddSkipped(j.queue, outer, m.Account(), j.skipped)
		}
	})
	return err
}

// AddSkipped stages that a join counts n skipped items which are not its own members. owner is charged for the record.
func (t *Table) AddSkipped(queueName string, number uint64, owner uint32, n int64) error {
	count := ledger.Record{Kind: ledger.RecordSkipCount, Queue: queueName, Value: n}
	return t.Ledger.StoreRecord(count, &message.Message{Owner: owner, Membership: message.Membership{Join: number}})
}

// setHeaders adds the headers that describe j's results to a copy of m's headers.
func (t *Table) setHeaders(j *join, m *message.Message) {
	headers := make(map[string][]string, len(m.Headers)+3)
	maps.Copy(headers, m.Headers)
	if j.number != message.OutermostJoin || !t.Shard.OmitsResults(j.group.execution) {
		headers[clientwire.HeaderResults] = []string{j.handle()}
		headers[clientwire.HeaderResultCount] = []string{strconv.Itoa(j.resultCount)}
	} else {
		headers[clientwire.HeaderResultsOmitted] = []string{"true"}
	}
	if j.skipped > 0 {
		headers[clientwire.HeaderSkipped] = []string{strconv.FormatInt(j.skipped, 10)}
	}
	m.Headers = headers
}

// RestoreHeaders must be called for a message that returns to its queue. It adds the headers of the message's
// join if they are missing.
func (t *Table) RestoreHeaders(queueName string, m *message.Message) {
	if j := t.lookup(scope.ExecutionOf(queueName), m.Membership.Consumes); j != nil && m.Headers[clientwire.HeaderResults] == nil {
		t.setHeaders(j, m)
	}
}

// delete deletes some records of a join that has ended, or else the join itself.
func (t *Table) delete(j *join) {
	if j.hasEnded() {
		j.results, j.skipCounts = t.deleteLast(j.results), t.deleteLast(j.skipCounts)
	}
	if !j.isEmpty() {
		t.finishStep(j)
		return
	}
	j.group.joins.remove(j)
	delete(j.group.recounted, j)
	if j.group.joins.isEmpty() {
		delete(t.groups, j.group.execution)
	}
}

// deleteLast deletes as many records as maxDeletions allows, and returns the others.
func (t *Table) deleteLast(records []*ledger.Entry) []*ledger.Entry {
	kept := max(0, len(records)-(maxDeletions-t.schedule.deletions))
	for _, e := range records[kept:] {
		t.Ledger.DeleteRecord(e)
	}
	return slices.Delete(records, kept, len(records))
}
