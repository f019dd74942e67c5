package room

import (
	"strconv"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/quota"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/capacity"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

// percent is a hundredth of the fixture's memory quota.
const percent = 1 << 20

// fixture is a shard whose runs have the measurements that a test gives them.
type fixture struct {
	*shardtest.Fixture

	t           *testing.T
	s           Scheduler
	runs        map[string]*measurement
	elsewhere   []*wire.RunLoad
	failed      map[string]bool
	uncommitted backlog
}

type measurement struct {
	class    capacity.Class
	size     float64
	isMoving bool
}

type backlog int

func (b *backlog) Backlog() int { return int(*b) }

func newFixture(t *testing.T) *fixture {
	f := &fixture{Fixture: shardtest.New(t), t: t, runs: map[string]*measurement{}, failed: map[string]bool{}}
	f.s = Scheduler{Clock: &f.Clock, Ledger: &f.uncommitted, Queues: &f.Queues, Executions: f, Quotas: f, Shards: 1}
	return f
}

func (f *fixture) Measure(r *Run) bool {
	m := f.runs[r.ID]
	if m != nil {
		r.Class, r.Size, r.IsMoving, r.IsBlocked = m.class, memory(m.size), m.isMoving, f.queue(r.ID).AwaitsRoom
		if r.IsOversized = f.failed[r.ID]; r.IsOversized {
			r.Class = capacity.Failed
		}
	}
	return m != nil
}

func (f *fixture) FailForQuota(id, _ string)  { f.failed[id] = true }
func (f *fixture) ResumeAfterQuota(id string) { delete(f.failed, id) }

func (f *fixture) RoomForRuns(string, wire.Usage) quota.RunRoom {
	return quota.RunRoom{Share: memory(100), Most: memory(100), Ceiling: memory(150)}
}

func (f *fixture) ExchangeRuns(own []wire.RunLoad) (all []*wire.RunLoad) {
	for i := range own {
		all = append(all, &own[i])
	}
	return append(all, f.elsewhere...)
}

func memory(size float64) wire.Usage { return wire.Usage{Memory: int64(size * percent)} }

func (f *fixture) queue(id string) *queue.Queue {
	return f.Queues.GetOrCreate(scope.ScopedName(id, "grow"))
}

// add adds the youngest run, whose route has grown it.
func (f *fixture) add(application string, class capacity.Class, size float64) string {
	id := strconv.Itoa(len(f.s.order))
	f.runs[id] = &measurement{class: class, size: size}
	f.s.Track(&Run{ID: id, Started: int64(len(f.s.order)) + 1, Application: application})
	f.s.Stored(f.queue(id), Change{Records: wire.Usage{Memory: 1}})
	f.s.Acknowledged(f.queue(id))
	return id
}

func (f *fixture) survey() {
	f.Advance(2 * time.Second)
	f.s.Tick()
}

// The classes of the tests' runs.
const running, waiting, failed = capacity.Running, capacity.Waiting, capacity.Failed

// fill gives the loan to a run of another shard, with which the application holds the given percentage.
func (f *fixture) fill(size float64) {
	f.elsewhere = []*wire.RunLoad{{Running: wire.RunClass{Usage: memory(size)}, Claim: &wire.RunClaim{ID: "borrower", LentAt: 1}}}
}

func TestScheduler_LeavesRoomToOtherShardsUntilNextSurvey(t *testing.T) {
	f := newFixture(t)
	f.s.Shards = 4
	f.fill(71)
	q, grown := f.queue(f.add("", running, 1)), 0
	f.survey()
	for ; grown < 100 && !f.s.Blocks(q); grown++ {
		f.s.Stored(q, Change{Records: memory(1)})
	}
	shardtest.Equal(t, "percent used of the 15.5 that are left", grown, 4)
}

func TestScheduler_WakesRunWhenItGetsTheLoan(t *testing.T) {
	f := newFixture(t)
	q := f.queue(f.add("", running, 10))
	f.fill(80)
	f.survey()
	shardtest.Equal(t, "is blocked", f.s.Blocks(q), true)
	f.survey()
	shardtest.Equal(t, "waits beside the borrower", q.AwaitsRoom, true)
	f.elsewhere[0].Claim = nil
	f.survey()
	shardtest.Equal(t, "waits without another borrower", q.AwaitsRoom, false)
}

func TestScheduler_BlockedRunDeliversFromOtherRoutes(t *testing.T) {
	f := newFixture(t)
	id := f.add("", running, 80)
	f.survey()
	other := f.Queues.GetOrCreate(scope.ScopedName(id, "shrink"))
	shardtest.Equal(t, "the first delivery is blocked", f.s.Blocks(other), false)
	other.BeginDelivery(nil)
	shardtest.Equal(t, "the second is blocked before an outcome", f.s.Blocks(other), true)
	shardtest.Equal(t, "growth", protocol.CodeOf(f.s.Admit(other, Change{Records: memory(1)})), protocol.CodeQuotaExceeded)
	shardtest.Equal(t, "growth of the other resource", f.s.Admit(other, Change{Records: wire.Usage{Storage: 1}}), nil)
	f.s.Acknowledged(other)
	shardtest.Equal(t, "the second is blocked afterwards", f.s.Blocks(other), false)
}

func TestScheduler_FailsOnlyRunThatItsOwnSizeBlocks(t *testing.T) {
	for name, tc := range map[string]struct {
		size, other           float64
		isMoving, wantFailure bool
	}{
		"alone":                    {size: 75, wantFailure: true},
		"while it may free room":   {size: 75, isMoving: true},
		"beyond its loan":          {size: 40, other: 87, wantFailure: true},
		"within its loan":          {size: 35, other: 87},
		"small, without a reserve": {size: 10, other: 140},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			id := f.add("", running, tc.size)
			f.runs[id].isMoving = tc.isMoving
			f.add("", waiting, tc.other)
			f.survey()
			shardtest.Equal(t, "is blocked", f.s.Blocks(f.queue(id)), true)
			f.survey()
			shardtest.Equal(t, "has failed at once", f.failed[id], false)
			f.survey()
			shardtest.Equal(t, "has failed", f.failed[id], tc.wantFailure)
		})
	}
}

func TestScheduler_ResumesRunWhenThereIsRoom(t *testing.T) {
	f := newFixture(t)
	id, other := f.add("", failed, 40), f.add("", waiting, 80)
	f.failed[id] = true
	f.survey()
	shardtest.Equal(t, "has failed beside the other", f.failed[id], true)
	delete(f.runs, other)
	f.survey()
	shardtest.Equal(t, "has failed alone", f.failed[id], false)
}

func TestScheduler_HasNoTimerWithoutRuns(t *testing.T) {
	f := newFixture(t)
	f.s.Forget(f.add("", running, 1))
	f.survey()
	shardtest.Equal(t, "deadline", f.s.NextDeadline(), clock.Never)
}

func TestProgress_EndsWhenRunOnlyRetries(t *testing.T) {
	var p Progress
	shardtest.Equal(t, "at first", p.Observe(0, 0, 1), true)
	shardtest.Equal(t, "with a slow handler", p.Observe(0, 0, 2*retryPatience), true)
	shardtest.Equal(t, "after a snooze", p.Observe(0, 1, 2*retryPatience), false)
	shardtest.Equal(t, "after a success", p.Observe(1, 2, 3*retryPatience), true)
}

func TestScheduler_LimitsRecordsWithoutAcknowledgment(t *testing.T) {
	f := newFixture(t)
	id := f.add("", waiting, 1)
	f.survey()
	admitted := 0
	for admitted < 100 && f.s.AdmitRecords(id, memory(1)) == nil {
		admitted++
	}
	if admitted == 0 || admitted > 75 {
		t.Errorf("got %d%% of the share, want some, and at most 75%%", admitted)
	}
}

func TestScheduler_CountsResultsUntilTheirCommit(t *testing.T) {
	f := newFixture(t)
	q := f.queue(f.add("", running, 60))
	f.uncommitted = 16 * percent
	f.s.Stored(q, Change{Records: memory(16)})
	for range 3 {
		f.survey()
		shardtest.Equal(t, "is blocked", f.s.Blocks(q), true)
	}
}

func TestScheduler_AdmitsRunningHandlersOfBlockedRun(t *testing.T) {
	f := newFixture(t)
	f.fill(60)
	q := f.queue(f.add("", running, 30))
	f.survey()
	shardtest.Equal(t, "is blocked", f.s.Blocks(q), true)
	shardtest.Equal(t, "refusal", f.s.Admit(q, Change{Records: memory(1)}), nil)
}

func TestScheduler_CountsDeliveriesInFlight(t *testing.T) {
	f := newFixture(t)
	f.fill(59)
	q := f.queue(f.add("", running, 10))
	f.s.Stored(q, Change{Records: memory(2)}) // a mean of 1% with the next
	f.s.Acknowledged(q)
	f.survey()
	for q.InFlight() < 100 && !f.s.Blocks(q) {
		q.BeginDelivery(nil)
	}
	shardtest.Equal(t, "deliveries", q.InFlight(), 19)
}

func TestScheduler_AcceptsStartAfterOtherShardHasFreedRoom(t *testing.T) {
	f := newFixture(t)
	f.elsewhere = []*wire.RunLoad{{Failed: memory(90)}}
	f.survey()
	f.elsewhere = nil
	shardtest.Equal(t, "refusal", f.s.CheckStart("", ""), nil)
}

func TestScheduler_AcceptsManyShortRunsBetweenSurveys(t *testing.T) {
	f := newFixture(t)
	f.add("", running, 10)
	f.survey()
	for i := range 100 {
		id := "short" + strconv.Itoa(i)
		shardtest.Equal(t, "refusal of "+id, f.s.CheckStart("", ""), nil)
		f.s.Track(&Run{ID: id, Size: memory(1)})
		f.s.Acknowledged(f.queue(id))
		f.s.Forget(id)
	}
}
