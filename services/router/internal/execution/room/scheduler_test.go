package room

import (
	"strconv"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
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
	runs        map[string]*Measurement
	elsewhere   []*wire.RunLoad
	failed      map[string]bool
	uncommitted backlog
	storage     int64 // the storage quota, or 0 for none
}

type backlog int

func (b *backlog) Backlog() int { return int(*b) }

func newFixture(t *testing.T) *fixture {
	f := &fixture{Fixture: shardtest.New(t), t: t, runs: map[string]*Measurement{}, failed: map[string]bool{}}
	f.s = Scheduler{Clock: &f.Clock, Ledger: &f.uncommitted, Queues: &f.Queues, Executions: f, Quotas: f, Shards: 1}
	return f
}

func (f *fixture) Measure(r *Run) bool {
	m := f.runs[r.ID]
	if m != nil {
		r.Measurement = *m
		r.IsBlocked, r.IsOversized = f.queue(r.ID).AwaitsRoom, f.failed[r.ID]
	}
	return m != nil
}

func (f *fixture) FailForQuota(id, _ string)  { f.failed[id] = true }
func (f *fixture) ResumeAfterQuota(id string) { delete(f.failed, id) }

func (f *fixture) RoomForRuns(string, wire.Usage) (now, most wire.Usage) {
	quotas := wire.Usage{Memory: 100 * percent, Storage: f.storage}
	return quotas, quotas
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
func (f *fixture) add(application string, class Class, size float64) string {
	id := strconv.Itoa(len(f.s.order))
	f.runs[id] = &Measurement{Application: application, Class: class, Size: memory(size), HasBegun: true}
	f.s.Track(&Run{ID: id, Started: int64(len(f.s.order)) + 1, Application: application})
	f.s.Stored(f.queue(id), Change{Records: wire.Usage{Memory: 1}})
	f.s.Acknowledged(f.queue(id))
	return id
}

func (f *fixture) survey() {
	f.Advance(2 * time.Second)
	f.s.Tick()
}

func TestScheduler_DecidesWhichRunsGrow(t *testing.T) {
	type run struct {
		application string
		class       Class
		size        float64
		mayGrow     bool
	}
	for name, runs := range map[string][]run{
		"one run up to its limit":          {{size: 74, mayGrow: true}},
		"one run at its limit":             {{size: 75}},
		"the others leave a reserve":       {{size: 1, mayGrow: true}, {size: 29}},
		"the second precedes the rest":     {{size: 1, mayGrow: true}, {size: 1, mayGrow: true}, {size: 14}},
		"small runs pass large ones":       {{size: 30, mayGrow: true}, {size: 29}, {size: 0.1, mayGrow: true}},
		"a small old run has no reserve":   {{size: 0.1, mayGrow: true}, {size: 60, mayGrow: true}},
		"a waiting run has no reserve":     {{class: Waiting, size: 10}, {size: 60, mayGrow: true}},
		"a throttled run has no reserve":   {{class: Throttled, size: 10, mayGrow: true}, {size: 60, mayGrow: true}},
		"throttled runs take turns":        {{class: Throttled, size: 10, mayGrow: true}, {class: Throttled, size: 29}},
		"jobs keep their room":             {{class: Failed, size: 80}, {size: 8}},
		"another application keeps room":   {{class: Failed, size: 88}, {size: 1}, {application: "b", size: 1, mayGrow: true}},
		"woken runs cannot stop the first": {{size: 20, mayGrow: true}, {size: 35}, {size: 35}},
		"nor can they beside failed runs":  {{class: Failed, size: 50}, {size: 15, mayGrow: true}, {size: 38}},
		"a failed borrower stops the next": {{class: Failed, size: 40}, {size: 5}, {size: 70}},
		"a woken borrower stops no run":    {{size: 5, mayGrow: true}, {size: 60}, {size: 65}},
		"a loan leaves the minimum share":  {{class: Failed, size: 40}, {size: 5}, {size: 80}, {application: "b", size: 4, mayGrow: true}},
		"a used loan leaves it too":        {{class: Waiting, size: 50}, {size: 20}, {size: 30}, {application: "b", size: 4, mayGrow: true}},
		"an overshoot leaves all of it":    {{class: Failed, size: 90}, {application: "b", size: 4.5, mayGrow: true}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			for _, r := range runs {
				f.add(r.application, r.class, r.size)
			}
			f.survey()
			for i, r := range runs {
				if id := strconv.Itoa(i); r.class != Failed {
					shardtest.Equal(t, "run "+id+" may grow", !f.s.Blocks(f.queue(id)), r.mayGrow)
				}
			}
		})
	}
}

func TestScheduler_GrantsMinimumShareOfBothResources(t *testing.T) {
	f := newFixture(t)
	f.storage = 100 * percent
	f.add("a", Running, 1)
	f.add("a", Running, 40)
	f.elsewhere = []*wire.RunLoad{{Application: "a", Failed: wire.Usage{Storage: 85 * percent}}}
	q := f.queue(f.add("b", Running, 1))
	f.survey()
	shardtest.Equal(t, "is blocked", f.s.Blocks(q), false)
}

func TestScheduler_LeavesRoomToOtherShardsUntilNextSurvey(t *testing.T) {
	f := newFixture(t)
	f.s.Shards = 4
	f.add("", Running, 30)
	f.add("", Running, 1)
	id := f.add("", Running, 1)
	f.survey()
	q, grown := f.queue(id), 0
	for ; grown < 100 && !f.s.Blocks(q); grown++ {
		f.s.Stored(q, Change{Records: memory(1)})
	}
	shardtest.Equal(t, "percent used of the 12.6 that are left", grown, 4)
	shardtest.Equal(t, "refusal of a signal", f.s.AdmitRecords(id, memory(1)), nil)
}

func TestScheduler_YieldsToOlderRunOfOtherShard(t *testing.T) {
	f := newFixture(t)
	q := f.queue(f.add("", Running, 30))
	f.elsewhere = []*wire.RunLoad{{Running: wire.RunClass{Usage: memory(5), First: []wire.RankedRun{{ID: "older", Usage: memory(5)}}}}}
	f.survey()
	shardtest.Equal(t, "is blocked", f.s.Blocks(q), true)
	f.elsewhere = nil
	f.survey()
	shardtest.Equal(t, "waits after the end of the other", q.AwaitsRoom, false)
}

func TestScheduler_BlockedRunDeliversFromOtherRoutes(t *testing.T) {
	f := newFixture(t)
	id := f.add("", Running, 80)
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
		size, other   float64
		otherClass    Class
		isOtherMoving bool
		wantFailure   bool
	}{
		"alone":                       {size: 75, wantFailure: true},
		"beside a stuck run":          {size: 55, other: 33, wantFailure: true},
		"beside a run that can end":   {size: 55, other: 33, isOtherMoving: true},
		"beside a large waiting run":  {size: 18, other: 70, otherClass: Waiting},
		"beside a large failed run":   {size: 13, other: 75, otherClass: Failed, wantFailure: true},
		"small, beside the full ones": {size: 1, other: 87, otherClass: Failed},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			id := f.add("", Running, tc.size)
			f.runs[f.add("", tc.otherClass, tc.other)].IsMoving = tc.isOtherMoving
			f.survey()
			shardtest.Equal(t, "is blocked", f.s.Blocks(f.queue(id)), true)
			f.survey()
			f.survey()
			shardtest.Equal(t, "has failed", f.failed[id], tc.wantFailure)
		})
	}
}

func TestScheduler_ResumesRunWhenThereIsRoom(t *testing.T) {
	f := newFixture(t)
	id, other := f.add("", Failed, 40), f.add("", Waiting, 45)
	f.failed[id] = true
	f.survey()
	shardtest.Equal(t, "has failed beside the other", f.failed[id], true)
	delete(f.runs, other)
	f.survey()
	shardtest.Equal(t, "has failed alone", f.failed[id], false)
}

func TestScheduler_RefusesStartsOfFullApplication(t *testing.T) {
	for name, m := range map[string]Measurement{
		"queued": {Application: "a", Class: Waiting, Size: memory(25)},
		"failed": {Application: "a", Class: Failed, Size: memory(88)},
	} {
		f := newFixture(t)
		f.runs[f.add("a", Running, 0)] = &m
		f.survey()
		shardtest.Equal(t, name+": its own", protocol.CodeOf(f.s.CheckStart("", "a")), protocol.CodeQuotaExceeded)
		shardtest.Equal(t, name+": another's", f.s.CheckStart("", "b"), nil)
	}
}

func TestScheduler_AcceptsStartsBeyondShareOnlyIfCrowded(t *testing.T) {
	f := newFixture(t)
	f.elsewhere = []*wire.RunLoad{{Application: "a", Queued: memory(100)}}
	shardtest.Equal(t, "beside input", protocol.CodeOf(f.s.CheckStart("", "b")), protocol.CodeQuotaExceeded)
	f.elsewhere = []*wire.RunLoad{{Application: "a", Failed: memory(100)}}
	f.survey()
	shardtest.Equal(t, "beside failed runs", f.s.CheckStart("", "b"), nil)
	f.elsewhere = append(f.elsewhere, &wire.RunLoad{Application: "c", Queued: memory(20)})
	f.survey()
	shardtest.Equal(t, "beside a used minimum share", protocol.CodeOf(f.s.CheckStart("", "b")), protocol.CodeQuotaExceeded)
}

func TestScheduler_HasNoTimerWithoutRuns(t *testing.T) {
	f := newFixture(t)
	f.s.Forget(f.add("", Running, 1))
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
	id := f.add("", Waiting, 1)
	f.survey()
	admitted := 0
	for admitted < 100 && f.s.AdmitRecords(id, memory(1)) == nil {
		admitted++
	}
	if admitted == 0 || admitted > 75 {
		t.Errorf("got %d%% of the share, want some, and at most 75%%", admitted)
	}
}

func TestScheduler_DoesNotFailRunThatBecomesFirst(t *testing.T) {
	f := newFixture(t)
	first, second := f.add("", Running, 10), f.add("", Running, 34)
	f.runs[first].IsMoving = true
	f.survey()
	shardtest.Equal(t, "is blocked", f.s.Blocks(f.queue(second)), true)
	f.survey()
	delete(f.runs, first)
	f.survey()
	f.survey()
	shardtest.Equal(t, "has failed", f.failed[second], false)
}

func TestScheduler_CountsResultsUntilTheirCommit(t *testing.T) {
	f := newFixture(t)
	q := f.queue(f.add("", Running, 60))
	f.uncommitted = 16 * percent
	f.s.Stored(q, Change{Records: memory(16)})
	for range 3 {
		f.survey()
		shardtest.Equal(t, "is blocked", f.s.Blocks(q), true)
	}
}

func TestScheduler_AdmitsRunningHandlersOfBlockedRun(t *testing.T) {
	f := newFixture(t)
	f.add("", Running, 10)
	f.add("", Running, 1)
	q := f.queue(f.add("", Running, 30))
	f.survey()
	shardtest.Equal(t, "is blocked", f.s.Blocks(q), true)
	shardtest.Equal(t, "refusal", f.s.Admit(q, Change{Records: memory(1)}), nil)
}

func TestScheduler_CountsDeliveriesInFlight(t *testing.T) {
	f := newFixture(t)
	f.add("", Running, 30)
	q := f.queue(f.add("", Running, 10))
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
	f.add("", Running, 10)
	f.survey()
	for i := range 100 {
		id := "short" + strconv.Itoa(i)
		shardtest.Equal(t, "refusal of "+id, f.s.CheckStart("", ""), nil)
		f.s.Track(&Run{ID: id, Size: memory(1)})
		f.s.Acknowledged(f.queue(id))
		f.s.Forget(id)
	}
}

func TestScheduler_LetsOldestTinyRunsGrowInFullShare(t *testing.T) {
	for waiting, want := range map[float64]int{88: 64, 91: 0} { // the limit with its overshoot is 90.6%
		f := newFixture(t)
		f.add("", Waiting, waiting)
		tiny := make([]*queue.Queue, 100)
		for i := range tiny {
			tiny[i] = f.queue(f.add("", Running, 0.001))
		}
		f.survey()
		for _, q := range tiny {
			shardtest.Equal(t, q.Name+" is blocked at first", f.s.Blocks(q), true)
		}
		f.survey()
		for i, q := range tiny {
			shardtest.Equal(t, q.Name+" may grow", !f.s.Blocks(q), i < want)
		}
	}
}
