// Package room divides a user's share of the quotas among its runs, so that they finish one after another instead of filling
// it together (docs/decisions/0082-room-for-runs.md).
//
// Each shard measures its runs in a periodic survey, and reports their sums to the other shards. A run that is beyond its room
// delivers only from the routes whose acknowledgments do not grow it.
package room

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// maxAttempts is the number of acknowledgments at which a route's growth is halved, so that recent ones weigh most.
const maxAttempts = 32

// Scheduler schedules the runs of one shard. It must be used on the shard's goroutine.
type Scheduler struct {
	Clock      *clock.Tick
	Ledger     Ledger
	Queues     *queue.Table
	Executions Executions
	Quotas     Quotas
	Shards     int // the number of the mesh's router shards

	runs   map[string]*Run
	order  []*Run // includes ended runs until the next survey
	shares map[string]*share
	survey survey

	expected map[string]*wire.Usage // by user: the sum of route.expected
	// latest is the run and queue of the latest call of Blocks. A delivery may have followed.
	latest      *Run
	latestQueue *queue.Queue
}

// Ledger is the part of ledger.Ledger that a Scheduler uses.
type Ledger interface{ Backlog() int }

// Executions is the part of execution.Table that a Scheduler uses.
type Executions interface {
	// Measure updates r.Measurement. It returns false if the execution has ended for good.
	Measure(r *Run) bool
	// FailForQuota fails a running execution, and ResumeAfterQuota reverses that. Neither affects an open one.
	FailForQuota(id, cause string)
	ResumeAfterQuota(id string)
}

// Quotas is the part of staging.Admission that a Scheduler uses.
type Quotas interface {
	// RoomForRuns returns the part of the quotas that a user's runs can use while they hold the given amount, and the part that
	// they could use in an empty mesh. Zero means unknown.
	RoomForRuns(user string, held wire.Usage) (now, most wire.Usage)
	// ExchangeRuns publishes the loads of this shard, and returns those of all shards, which must not be modified.
	ExchangeRuns(own []wire.RunLoad) []*wire.RunLoad
}

// Class determines what a run reserves.
type Class uint8

// The classes of runs.
const (
	Running   Class = iota
	Throttled       // by a rate limit; it reserves room only against runs that are not Running
	Waiting         // for a worker, a broker, an operator, a timer or a signal
	Failed
)

// Run is an execution that a start request has created, or that keeps results, keys or held messages.
type Run struct {
	Measurement

	ID      string
	Started int64 // Unix milliseconds
	// CountsMessages is set if a start request has created the run. Publishers decide the size of any other execution's
	// messages, which therefore count like jobs.
	CountsMessages bool
	Progress       Progress

	routes     []route
	expected   *wire.Usage // of its user
	staged     wire.Usage  // estimates the uncommitted records, which a survey cannot measure
	stuckSince int64       // 0 unless it is blocked, not moving and too large
	isProbe    bool        // see maxProbes
	hasEnded   bool
}

// Measurement is the state of a run at a survey.
type Measurement struct {
	User, Application string
	Size              wire.Usage // including the changes since
	Class             Class
	HasBegun          bool // a message has been acknowledged
	IsMoving          bool // it has work that needs no further room
	IsBlocked         bool // it has work that waits for room
	IsOversized       bool // it has failed for its size, or would have if it were not open
}

// retryPatience is how long a run may only retry or snooze before it counts as waiting.
const retryPatience = int64(5 * time.Second)

// Progress recognizes a run whose handlers are busy without finishing anything.
type Progress struct {
	successes, setbacks uint64 // as of the latest success
	succeededAt         int64
}

// Observe takes the totals of a run's acknowledgments, and of its failed and snoozed attempts. It reports whether the run has
// succeeded recently, or has had no setback since.
func (p *Progress) Observe(successes, setbacks uint64, now int64) bool {
	if successes != p.successes || p.succeededAt == 0 {
		*p = Progress{successes, setbacks, now}
	}
	return setbacks == p.setbacks || now < p.succeededAt+retryPatience
}

// route estimates how the acknowledgments of one queue change the size of its run.
type route struct {
	queue    *queue.Queue
	growth   wire.Usage // the sum of the recent ones
	attempts int
	expected wire.Usage // from its deliveries in flight
}

// expect updates the growth that r's deliveries in flight from a route are expected to cause. Without it, all runs would deliver
// as soon as there is room for one, and their acknowledgments would have to wait.
func (r *Run) expect(rt *route) {
	const assumedFanOut = 16
	mean, n := ledger.EstimateUsage(assumedFanOut, 0), int64(rt.queue.InFlight())
	if rt.attempts > 0 {
		mean = wire.Usage{Memory: max(0, rt.growth.Memory) / int64(rt.attempts), Storage: max(0, rt.growth.Storage) / int64(rt.attempts)}
	}
	if r.hasEnded {
		n = 0
	}
	now := wire.Usage{Memory: n * mean.Memory, Storage: n * mean.Storage}
	*r.expected = r.expected.Add(now).Add(negated(rt.expected))
	rt.expected = now
}

// Change is the effect of an acknowledgment on the usage of its execution, apart from the memory of its own message.
type Change struct{ Messages, Records wire.Usage }

func (r *Run) sizeOf(c Change) wire.Usage {
	if r.CountsMessages {
		return c.Messages.Add(c.Records)
	}
	return c.Records
}

// ownMessage returns the change that every acknowledgment causes.
func (r *Run) ownMessage() wire.Usage { return r.sizeOf(Change{Messages: ledger.EstimateUsage(-1, 0)}) }

func (r *Run) routeOf(q *queue.Queue) *route {
	i := slices.IndexFunc(r.routes, func(rt route) bool { return rt.queue.Name == q.Name })
	if i < 0 {
		i, r.routes = len(r.routes), append(r.routes, route{})
	}
	r.routes[i].queue = q // an idle queue can be deleted and created again
	return &r.routes[i]
}

// Track adds a run, unless the scheduler has it. It counts as queued with the given size until the next survey.
func (s *Scheduler) Track(r *Run) {
	if known := s.runs[r.ID]; known != nil && known.Started == r.Started {
		return
	}
	if s.runs == nil {
		s.runs, s.expected = make(map[string]*Run), make(map[string]*wire.Usage)
	}
	r.expected = cmp.Or(s.expected[r.User], new(wire.Usage))
	s.expected[r.User] = r.expected
	s.runs[r.ID], s.order = r, append(s.order, r)
	s.shareOf(r.User).add(r, r.Size)
	s.survey.isNeeded = true
}

// Has reports whether an execution is tracked.
func (s *Scheduler) Has(execution string) bool { return s.runs[execution] != nil }

// Forget removes an execution that has ended for good.
func (s *Scheduler) Forget(execution string) {
	if r := s.runs[execution]; r != nil {
		if r.Class == Running && !r.IsOversized { // many short runs can end between two surveys
			s.shareOf(r.User).add(r, negated(r.Size))
		}
		r.hasEnded, s.survey.isNeeded = true, true
		delete(s.runs, execution)
	}
}

func (s *Scheduler) runOf(q *queue.Queue) *Run {
	if len(s.runs) == 0 {
		return nil
	}
	return s.runs[scope.ExecutionOf(q.Name)]
}

func (s *Scheduler) shareOf(user string) *share {
	sh := s.shares[user]
	if sh == nil {
		if s.shares == nil {
			s.shares = make(map[string]*share)
		}
		sh = &share{loads: s.survey.byUser[user]}
		sh.total = totalOf(sh.loads)
		sh.size, sh.limit = s.Quotas.RoomForRuns(user, sh.total)
		s.shares[user] = sh
	}
	return sh
}

// CheckStart returns QUOTA_EXCEEDED unless a user may start another run of an application.
func (s *Scheduler) CheckStart(user, application string) error {
	if !s.survey.isNeeded { // the shard has been quiet, but others may have changed
		s.exchange()
	}
	s.survey.isNeeded = true
	return s.shareOf(user).checkStart(application)
}

func (s *Scheduler) permits(r *Run, growth wire.Usage, slack float64, peers int) bool {
	if r.IsOversized {
		return growth.Memory <= 0 && growth.Storage <= 0
	}
	return r.isProbe && s.isProbeSize(r) || s.shareOf(r.User).permits(r, growth, slack, peers)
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
		s.latest.expect(s.latest.routeOf(s.latestQueue))
	}
	s.latest, s.latestQueue = r, q
	q.AwaitsRoom = s.blocks(r, r.routeOf(q))
	return q.AwaitsRoom
}

func (s *Scheduler) blocks(r *Run, rt *route) bool {
	switch {
	case rt.attempts > 0:
		return !s.permits(r, rt.growth, 0, s.Shards-1)
	case r.HasBegun && rt.queue.InFlight() == 0: // one delivery shows whether the route grows the run
		return false
	default:
		return !s.permits(r, wire.Usage{Memory: 1, Storage: 1}, 0, s.Shards-1)
	}
}

var errNoRoom = protocol.Errorf(protocol.CodeQuotaExceeded, "the execution has no room in the quotas for now: see `waybill execution ls` for the executions that hold it")

// Admit returns QUOTA_EXCEEDED if an acknowledgment of q must wait, because the estimates have let too many handlers start.
func (s *Scheduler) Admit(q *queue.Queue, c Change) error {
	if r := s.runOf(q); r != nil && !s.permits(r, r.sizeOf(c).Add(r.ownMessage()), overshoot, s.Shards-1) {
		s.survey.isNeeded = true
		return errNoRoom
	}
	return nil
}

// AdmitRecords is like Admit followed by Stored, for records that no acknowledgment adds.
func (s *Scheduler) AdmitRecords(execution string, growth wire.Usage) error {
	r := s.runs[execution]
	if r == nil {
		return nil
	}
	if s.survey.isNeeded = true; !s.permits(r, growth, 0, 0) { // a client gets the refusal, so it must not rest on a guess
		return errNoRoom
	}
	r.Size, r.staged = r.Size.Add(growth), r.staged.Add(growth)
	s.shareOf(r.User).add(r, growth)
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
	if r := s.runs[scope.ExecutionOf(e.Queue.Name)]; r != nil && c.Kind == ledger.KindAccept {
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
	r.expect(rt)
}

func (s *Scheduler) grow(r *Run, rt *route, growth wire.Usage) {
	sh := s.shareOf(r.User)
	if !r.HasBegun {
		sh.add(r, negated(r.Size))
		r.HasBegun = true
		sh.add(r, r.Size)
	}
	r.Size, rt.growth = r.Size.Add(growth), rt.growth.Add(growth)
	sh.add(r, growth)
}

func negated(u wire.Usage) wire.Usage { return wire.Usage{Memory: -u.Memory, Storage: -u.Storage} }

// patience is how long a run is both stuck and too large before it fails. It lets a run resume that has just become the first.
const patience = int64(time.Second)

// review fails or resumes r after a survey, and dispatches its routes that may continue.
func (s *Scheduler) review(r *Run) {
	sh := s.shareOf(r.User)
	switch oversized := sh.oversize(r); {
	case r.IsOversized && sh.hasRoomAgain(r):
		r.IsOversized = false
		s.Executions.ResumeAfterQuota(r.ID)
	case r.IsOversized || !r.IsBlocked || r.IsMoving || r.Class == Waiting || oversized < 0:
		r.stuckSince = 0
	case r.stuckSince == 0:
		r.stuckSince = s.Clock.Now
	case s.Clock.Now-r.stuckSince >= patience:
		r.IsOversized = true
		s.Executions.FailForQuota(r.ID, fmt.Sprintf("it holds %.1f MiB and has no room for its next step; %s. It resumes if the mesh gets more room; "+
			"otherwise cancel it, and use inner joins, smaller results or several executions", float64(resources[oversized](r.Size))/mib, sh.describe(oversized)))
	}
	if r.isProbe = r.IsBlocked && sh.probes < maxProbes && s.isProbeSize(r); r.isProbe {
		sh.probes++
	}
	for i := range r.routes {
		if rt := &r.routes[i]; rt.queue.AwaitsRoom && !s.blocks(r, rt) {
			rt.queue.AwaitsRoom = false
			s.Queues.MarkDispatchable(rt.queue)
		}
	}
}

// maxProbes is the number of a user's oldest blocked runs that each shard lets grow while they are tiny. Very many tiny runs
// would otherwise finish at the rate of one per survey, if they have filled the share while they waited.
const maxProbes = 64

func (s *Scheduler) isProbeSize(r *Run) bool {
	sh := s.shareOf(r.User)
	return sh.isSmall(r, overshoot/float64(maxProbes*s.Shards)) && !slices.ContainsFunc(resources[:], func(of resource) bool {
		return of(sh.size) > 0 && float64(of(sh.total)) >= (totalLimit+overshoot)*float64(of(sh.size))
	})
}
