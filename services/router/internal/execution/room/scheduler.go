// Package room applies the rules of package capacity to the runs of a shard.
//
// Each shard measures its runs in a periodic survey, and reports their sums to the other shards. A run that may not grow
// delivers only from the routes whose acknowledgments have not grown it.
package room

import (
	"cmp"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/quota"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/capacity"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// Scheduler schedules the runs of one shard. It must be used on the shard's goroutine.
type Scheduler struct {
	Clock      *clock.Tick
	Ledger     Ledger
	Queues     *queue.Table
	Executions Executions
	Quotas     Quotas
	Shards     int // the number of the mesh's router shards

	runs   map[string]*Run
	order  []*Run                    // includes ended runs until the next survey
	pools  map[string]*capacity.Pool // by user
	survey survey

	expected map[groupID]*wire.Usage // the sums of route.expected
	// latest is the run and queue of the latest call of Blocks. A delivery may have followed.
	latest      *Run
	latestQueue *queue.Queue
}

// Ledger is the part of ledger.Ledger that a Scheduler uses.
type Ledger interface{ Backlog() int }

// Executions measures and stops runs. execution.Meter implements it.
type Executions interface {
	// Measure updates r.Measurement. It returns false if the execution has ended for good.
	Measure(r *Run) bool
	// FailForQuota fails a running execution, and ResumeAfterQuota reverses that. Neither affects an open one.
	FailForQuota(id, cause string)
	ResumeAfterQuota(id string)
}

// Quotas is the part of staging.Admission that a Scheduler uses.
type Quotas interface {
	// RoomForRuns returns the room of a user's runs while they hold the given amount.
	RoomForRuns(user string, held wire.Usage) quota.RunRoom
	// ExchangeRuns publishes the loads of this shard, and returns those of all shards, which must not be modified.
	ExchangeRuns(own []wire.RunLoad) []*wire.RunLoad
}

// Track adds a run, unless the scheduler has it. It counts as queued with the given size until the next survey.
func (s *Scheduler) Track(r *Run) {
	if known := s.runs[r.ID]; known != nil && known.Started == r.Started {
		return
	}
	if s.runs == nil {
		s.runs, s.expected = make(map[string]*Run), make(map[groupID]*wire.Usage)
	}
	group, size := groupID{r.User, r.Application}, r.Size
	r.Size, r.expected = wire.Usage{}, cmp.Or(s.expected[group], new(wire.Usage))
	s.expected[group], r.hasChanged = r.expected, true
	s.runs[r.ID], s.order = r, append(s.order, r)
	s.poolOf(r.User).Add(&r.Run, size)
	s.survey.isNeeded = true
}

// Has reports whether an execution is tracked.
func (s *Scheduler) Has(execution string) bool { return s.runs[execution] != nil }

// Forget removes an execution that has ended for good.
func (s *Scheduler) Forget(execution string) {
	if r := s.runs[execution]; r != nil {
		s.poolOf(r.User).Add(&r.Run, wire.Usage{}.Sub(r.Size)) // many short runs can end between two surveys
		r.hasEnded, s.survey.isNeeded = true, true
		delete(s.runs, execution)
	}
}

// Touch makes the next survey measure an execution. It returns its run, or nil if that is not tracked.
func (s *Scheduler) Touch(execution string) *Run {
	r := s.runs[execution]
	if r != nil {
		r.hasChanged = true
	}
	return r
}

func (s *Scheduler) runOf(q *queue.Queue) *Run {
	if len(s.runs) == 0 {
		return nil
	}
	return s.Touch(scope.ExecutionOf(q.Name))
}

func (s *Scheduler) poolOf(user string) *capacity.Pool {
	p := s.pools[user]
	if p == nil {
		var held wire.Usage
		for _, l := range s.survey.byUser[user] {
			held = held.Add(l.Total())
		}
		if p = capacity.NewPool(s.Quotas.RoomForRuns(user, held), s.survey.byUser[user], s.Shards); s.pools == nil {
			s.pools = make(map[string]*capacity.Pool)
		}
		s.pools[user] = p
	}
	return p
}

// CheckStart returns QUOTA_EXCEEDED unless a user may start another run of an application.
func (s *Scheduler) CheckStart(user, application string) error {
	if !s.survey.isNeeded { // the shard has been quiet, but others may have changed
		s.exchange()
	}
	s.survey.isNeeded = true
	return s.poolOf(user).CheckStart(application)
}

func (s *Scheduler) permits(r *Run, step capacity.Step) bool {
	if r.IsOversized {
		return step.Growth.Memory <= 0 && step.Growth.Storage <= 0
	}
	return s.poolOf(r.User).Permits(&r.Run, step)
}

// Blocks reports whether q must deliver nothing now. If so, q is dispatched again when that may have changed.
func (s *Scheduler) Blocks(q *queue.Queue) bool {
	r := s.runOf(q)
	if r == nil {
		q.AwaitsRoom = false
		return false
	}
	s.survey.isNeeded = true
	if s.latest != nil {
		s.expect(s.latest, s.latest.routeOf(s.latestQueue))
	}
	s.latest, s.latestQueue = r, q
	q.AwaitsRoom = s.blocks(r, r.routeOf(q))
	return q.AwaitsRoom
}

func (s *Scheduler) blocks(r *Run, rt *route) bool {
	switch {
	case rt.attempts > 0:
		return !s.permits(r, capacity.Step{Growth: rt.growth, Expected: *r.expected})
	case r.HasBegun && rt.queue.InFlight() == 0: // one delivery shows whether the route grows the run
		return false
	default:
		return !s.permits(r, capacity.Step{Growth: wire.Usage{Memory: 1, Storage: 1}, Expected: *r.expected})
	}
}

var errNoRoom = protocol.Errorf(protocol.CodeQuotaExceeded, "the execution has no room in the quotas for now: see `waybill execution ls` for the executions that hold it")

// Admit returns QUOTA_EXCEEDED if an acknowledgment of q must wait, because the estimates have let too many handlers start.
func (s *Scheduler) Admit(q *queue.Queue, c Change) error {
	if r := s.runOf(q); r != nil && !s.permits(r, capacity.Step{Growth: r.sizeOf(c).Add(r.ownMessage()), HasRun: true}) {
		s.survey.isNeeded = true
		return errNoRoom
	}
	return nil
}

// CountsMessages returns Run.CountsMessages for the run of q, or false if it has none.
func (s *Scheduler) CountsMessages(q *queue.Queue) bool {
	r := s.runOf(q)
	return r != nil && r.CountsMessages
}

// AdmitRecords is like Admit followed by Stored, for records that no acknowledgment adds.
func (s *Scheduler) AdmitRecords(execution string, growth wire.Usage) error {
	r := s.Touch(execution)
	if r == nil {
		return nil
	}
	if s.survey.isNeeded = true; !s.permits(r, capacity.Step{Growth: growth, HasRun: true}) {
		return errNoRoom
	}
	r.staged = r.staged.Add(growth)
	s.poolOf(r.User).Add(&r.Run, growth)
	return nil
}

// Stored records the change of an acknowledgment of q. Acknowledged must follow.
func (s *Scheduler) Stored(q *queue.Queue, c Change) {
	if r := s.runOf(q); r != nil {
		s.grow(r, r.routeOf(q), r.sizeOf(c))
		r.staged = r.staged.Add(wire.Usage{Memory: max(0, c.Records.Memory), Storage: max(0, c.Records.Storage)})
	}
}

// Committed must be called for each commit that concerns a record.
func (s *Scheduler) Committed(c *ledger.Commit) {
	e := c.Entries[0]
	if r := s.Touch(scope.ExecutionOf(e.Queue.Name)); r != nil && c.Kind == ledger.KindAccept {
		usage := e.RecordKind().EstimateUsage(int64(e.Size))
		r.staged = wire.Usage{Memory: max(0, r.staged.Memory-usage.Memory), Storage: max(0, r.staged.Storage-usage.Storage)}
	}
}

// Acknowledged records any acknowledgment of q.
func (s *Scheduler) Acknowledged(q *queue.Queue) {
	r := s.runOf(q)
	if r == nil {
		return
	}
	rt := r.routeOf(q)
	s.grow(r, rt, r.ownMessage())
	rt.attempts++
	if rt.attempts == maxAttempts {
		rt.attempts, rt.growth = maxAttempts/2, wire.Usage{Memory: rt.growth.Memory / 2, Storage: rt.growth.Storage / 2}
	}
	s.expect(r, rt)
}

func (s *Scheduler) grow(r *Run, rt *route, growth wire.Usage) {
	p := s.poolOf(r.User)
	if !r.HasBegun {
		p.Move(&r.Run, func() { r.HasBegun = true })
	}
	rt.growth = rt.growth.Add(growth)
	p.Add(&r.Run, growth)
}

// expect updates the growth that r's deliveries in flight from a route are expected to cause. Without it, all runs would deliver
// as soon as there is room for one, and their acknowledgments would have to wait.
func (s *Scheduler) expect(r *Run, rt *route) {
	var now wire.Usage
	if n := int64(rt.queue.InFlight()); n > 0 && !r.hasEnded && !s.poolOf(r.User).IsBorrower(&r.Run) {
		mean := rt.meanGrowth()
		now = wire.Usage{Memory: n * mean.Memory, Storage: n * mean.Storage}
	}
	*r.expected, rt.expected = r.expected.Add(now).Sub(rt.expected), now
}

// patience is how long a run is both stuck and too large before it fails. Room that is being freed arrives within that time.
const patience = int64(time.Second)

// review fails or resumes r after a survey, and dispatches its routes that may continue.
func (s *Scheduler) review(r *Run) {
	switch p := s.poolOf(r.User); {
	case r.IsOversized && p.HasRoomAgain(&r.Run):
		r.IsOversized = false
		s.Executions.ResumeAfterQuota(r.ID)
	case !r.IsBlocked || r.IsMoving || r.Class != capacity.Running || p.Oversize(&r.Run) == "":
		r.stuckSince = 0
	case r.stuckSince == 0:
		r.stuckSince = s.Clock.Now
	case s.Clock.Now-r.stuckSince >= patience:
		r.IsOversized = true
		s.Executions.FailForQuota(r.ID, p.Oversize(&r.Run))
	}
	for i := range r.routes {
		if rt := &r.routes[i]; rt.queue.AwaitsRoom && !s.blocks(r, rt) {
			rt.queue.AwaitsRoom = false
			s.Queues.MarkDispatchable(rt.queue)
		}
	}
}
