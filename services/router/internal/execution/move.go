package execution

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/quota"
	"github.com/waybill-mq/waybill/internal/storage/history"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

// cohorts holds the summaries that can move to the history. Those of one cohort can share a batch, which then expires soon after
// its first execution.
type cohorts struct {
	byKey map[cohortKey]*cohort // none is empty
	usage wire.Usage
}

type cohortKey struct {
	user, application string
	retention         time.Duration
}

type cohort struct {
	cohortKey

	order clock.Alarms[summaryKey] // by their end
	usage wire.Usage
}

func (ls *cohorts) add(s *summary, key cohortKey) {
	if ls.byKey == nil {
		ls.byKey = make(map[cohortKey]*cohort)
	}
	if ls.byKey[key] == nil {
		ls.byKey[key] = &cohort{cohortKey: key}
	}
	s.cohort = ls.byKey[key]
	s.cohort.order.Set(s.key, s.ended)
	s.cohort.usage, ls.usage = s.cohort.usage.Add(s.usage), ls.usage.Add(s.usage)
}

// remove takes s out of its cohort, if it is in one.
func (ls *cohorts) remove(s *summary) {
	l, freed := s.cohort, wire.Usage{Memory: -s.usage.Memory, Storage: -s.usage.Storage}
	if l == nil {
		return
	}
	l.order.Remove(s.key)
	s.cohort, l.usage, ls.usage = nil, l.usage.Add(freed), ls.usage.Add(freed)
	if l.order.Len() == 0 {
		delete(ls.byKey, l.cohortKey)
	}
}

// offer lets r, which is not active, move to the history, unless it can still change. A failed execution can be cancelled, and
// dead letters are deleted with their summary or by a cancellation.
func (rt *retention) offer(r *run) {
	if s := rt.find(r); s != nil && s.share != nil && s.cohort == nil && !s.hasSkips && !r.KeepsDeadLetters && r.State != protocol.ExecutionFailed {
		rt.cohorts.add(s, cohortKey{r.User, r.Application, r.retention()})
	}
}

// moveExcess starts to move the oldest summaries of the largest cohort, if the cohorts exceed their room.
func (rt *retention) moveExcess() {
	t := rt.table
	if rt.isMoving || len(rt.cohorts.byKey) == 0 {
		return
	}
	room := t.Quota.RecentRoom()
	size, isFull := quota.Exceeded(rt.cohorts.usage, room)
	if !isFull || !t.History.IsEnabled() {
		return
	}
	l := slices.MaxFunc(slices.Collect(maps.Values(rt.cohorts.byKey)), func(a, b *cohort) int { return cmp.Compare(size(a.usage), size(b.usage)) })
	m := &move{retention: rt, Application: l.application, Owner: message.PublisherHash(l.user)}
	for l.order.Len() > 0 && 2*size(rt.cohorts.usage) > size(room) { // clients are still reading the newest
		s := l.order.First().get()
		if !m.add(s, l.retention) {
			break
		}
		rt.cohorts.remove(s)
	}
	if len(m.items) > 0 {
		rt.isMoving, m.Release, m.Done = true, m.release, func() { rt.isMoving = false }
		t.History.Move(&m.Move)
	}
}

// move is one batch of summaries on its way to the history.
type move struct {
	history.Move

	retention *retention
	items     []moveItem
}

type moveItem struct {
	id     string
	record []byte
}

// add adds s unless it must stay in the ledger. It returns false if the batch is full.
func (m *move) add(s *summary, retention time.Duration) bool {
	t, id := m.retention.table, s.execution()
	records := make([]*ledger.Entry, 0, len(retainedRecords))
	for _, kind := range retainedRecords {
		records = append(records, t.Ledger.RecordsOf(id, kind)...)
	}
	if t.active[id] != nil || t.EndJobs.IsHolding(id) || len(records) > history.MaxRecords {
		return true
	}
	e := history.Entry{Key: id, State: stateNumber(s.state.Value()), Started: s.started, Ended: s.ended, Labels: s.labels()}
	if s.hasPurged { // MinRetention counts from the last request to purge its messages
		e.Ended = max(e.Ended, t.nowMs()+(s.freeableAt-t.Clock.Now-int64(MinRetention))/int64(time.Millisecond))
	}
	e.Expires = max(s.ended+retention.Milliseconds(), e.Ended+MinRetention.Milliseconds())
	record := t.Ledger.Metadata(wire.ExecutionKeyPrefix + id)
	e.Brief = briefOf(record, &e, len(t.Ledger.RecordsOf(id, ledger.RecordInput)) > 0)
	if !m.Add(e, record, records...) {
		return false
	}
	m.items = append(m.items, moveItem{id, record})
	return true
}

// release implements history.Move.Release. An execution that has become active is offered again when it is released.
func (m *move) release(i int) bool {
	rt, t, id := m.retention, m.retention.table, m.items[i].id
	s, key := rt.find(&run{id: id, Application: m.Application}), wire.ExecutionKeyPrefix+id
	if s == nil || s.share == nil || t.active[id] != nil || !bytes.Equal(t.Ledger.Metadata(key), m.items[i].record) {
		return false
	}
	rt.leaveShare(s)
	rt.remove(s)
	t.Ledger.DeleteRecords(id, retainedRecords...)
	_ = t.Ledger.PutOwnedMetadata(m.Owner, key, nil, nil) // a deletion cannot exceed the size limit
	return true
}
