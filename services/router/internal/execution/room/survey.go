package room

import (
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/internal/capacity"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

// The pause between two surveys is the longer of an interval and a time per run, which limits their share of the CPU. It
// counts the runs of all shards, which may share one process.
const (
	busyInterval, busyTimePerRun       = int64(100 * time.Millisecond), int64(10 * time.Microsecond)
	blockedInterval, blockedTimePerRun = int64(25 * time.Millisecond), int64(2 * time.Microsecond)
	// measuringCost is the number of further runs that a run counts as if it has been measured.
	measuringCost = 4
	// quietFactor lengthens the busy pause while nothing happens. A run can still begin to wait, as when its worker leaves.
	quietFactor = 10
)

// maxSettled is about the number of runs without a change that the shards measure in one survey. They take turns.
const maxSettled = 2048

type groupID struct{ user, application string }

// survey measures the runs of a shard in steps, and then reviews those that wait for room.
type survey struct {
	isNeeded   bool  // a run may have changed since the latest survey began
	hasStarted bool  // the shard has begun a survey since it opened
	hasBlocked bool  // the latest survey has found a blocked run
	endedAt    int64 // of the latest survey
	number     int   // of surveys so far
	measured   int   // the runs that the latest survey has measured

	loads       map[groupID]*wire.RunLoad // nil unless runs are being measured
	next, kept  int                       // indexes in Scheduler.order
	unreviewed  []*Run
	reviewsNext []*Run

	own    []wire.RunLoad             // the result of the latest survey
	byUser map[string][]*wire.RunLoad // the same for all shards
}

// NextDeadline returns when Tick must run next.
func (s *Scheduler) NextDeadline() int64 {
	c, runs := &s.survey, int64((len(s.order)+measuringCost*s.survey.measured)*s.Shards)
	switch {
	case c.loads != nil, len(c.unreviewed) > 0, !c.hasStarted:
		return s.Clock.Now
	case c.hasBlocked:
		return c.endedAt + max(blockedInterval, runs*blockedTimePerRun)
	case c.isNeeded:
		return c.endedAt + max(busyInterval, runs*busyTimePerRun)
	case len(s.order) > 0:
		return c.endedAt + quietFactor*max(busyInterval, runs*busyTimePerRun)
	default:
		return clock.Never
	}
}

// Tick takes the next step of a survey, if one is due.
func (s *Scheduler) Tick() {
	c := &s.survey
	if s.Clock.Now < s.NextDeadline() {
		return
	}
	if c.loads == nil && len(c.unreviewed) == 0 {
		c.loads, c.next, c.kept, c.isNeeded, c.hasStarted, c.hasBlocked = make(map[groupID]*wire.RunLoad), 0, 0, false, true, false
		c.number, c.measured = c.number+1, 0
	}
	work := 0
	for ; c.loads != nil && work < shardhost.StepSize; work++ {
		if c.next == len(s.order) {
			s.publish()
			break
		}
		work += s.measureNext()
	}
	for ; c.loads == nil && len(c.unreviewed) > 0 && work < shardhost.StepSize; work++ {
		if r := c.unreviewed[0]; !r.hasEnded {
			s.review(r)
		}
		c.unreviewed = c.unreviewed[1:]
	}
	c.endedAt = s.Clock.Now
}

// measureNext measures one run, or drops it if it has ended. It returns the number of its routes.
func (s *Scheduler) measureNext() int {
	c := &s.survey
	r := s.order[c.next]
	c.next++
	// A run that is queued or idle changes rarely without an event, such as when a worker arrives.
	isSettled := !r.hasChanged && !r.IsBlocked && !r.IsOversized && (r.Class != capacity.Running || !r.HasBegun)
	if !r.hasEnded && (!isSettled || (c.next+c.number)%(1+len(s.order)*s.Shards/maxSettled) == 0) {
		s.measure(r)
		c.measured++
	}
	for i := range r.routes {
		s.expect(r, &r.routes[i])
	}
	if r.hasEnded {
		return 0
	}
	if r.routes = slices.DeleteFunc(r.routes, func(rt route) bool { return !s.Queues.Owns(rt.queue) }); len(r.routes) == 0 {
		r.routes = nil
	}
	s.order[c.kept] = r
	c.kept++
	id := groupID{r.User, r.Application}
	if c.loads[id] == nil {
		c.loads[id] = &wire.RunLoad{User: r.User, Application: r.Application}
	}
	s.poolOf(r.User).Count(&r.Run, c.loads[id], s.Clock.Wall/int64(time.Millisecond))
	c.hasBlocked = c.hasBlocked || r.IsBlocked && !r.IsOversized
	if r.IsOversized || r.IsBlocked || r.stuckSince != 0 || slices.ContainsFunc(r.routes, func(rt route) bool { return rt.queue.AwaitsRoom }) {
		c.reviewsNext = append(c.reviewsNext, r)
	}
	return len(r.routes)
}

func (s *Scheduler) measure(r *Run) {
	if !s.Executions.Measure(r) {
		s.Forget(r.ID)
		return
	}
	// The errors of the estimate must not add up. No record costs more memory than this multiple of its size in the log.
	const maxMemoryPerByte = 16
	backlog := int64(s.Ledger.Backlog())
	r.staged = wire.Usage{Memory: min(r.staged.Memory, maxMemoryPerByte*backlog), Storage: min(r.staged.Storage, backlog)}
	r.Size, r.hasChanged = r.Size.Add(r.staged), r.staged != wire.Usage{}
}

// publish ends the measuring of a survey.
func (s *Scheduler) publish() {
	c := &s.survey
	c.own = make([]wire.RunLoad, 0, len(c.loads))
	for _, l := range c.loads {
		c.own = append(c.own, *l)
	}
	clear(s.order[c.kept:])
	if s.order = s.order[:c.kept]; c.kept == 0 {
		s.order, s.runs, s.expected, s.latest, s.latestQueue = nil, nil, nil, nil, nil
	}
	c.loads, c.unreviewed, c.reviewsNext = nil, c.reviewsNext, nil
	s.exchange()
}

// exchange publishes the result of the latest survey, and reads those of the other shards.
func (s *Scheduler) exchange() {
	c := &s.survey
	c.byUser, s.pools = make(map[string][]*wire.RunLoad), nil
	for _, l := range s.Quotas.ExchangeRuns(c.own) {
		c.byUser[l.User] = append(c.byUser[l.User], l)
	}
}
