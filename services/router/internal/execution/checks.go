package execution

import (
	"context"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
)

// An execution is checked when one of its messages finishes. Timers cover the changes that cause no event, or whose
// hint can be lost. Their interval doubles from minCheckInterval up to the limit that applies.
const (
	minCheckInterval = 25 * time.Millisecond
	pollInterval     = 2 * time.Second // a remote broker has messages, or a query has failed
	hintInterval     = time.Minute     // the shard or the retry service has messages
	failedInterval   = time.Hour       // only dead letters remain
)

// maxQueries limits the concurrent queries of a shard's checks.
const maxQueries = 8

// checks schedules the checks of a shard's executions, and limits their work and their queries.
type checks struct {
	clock *clock.Tick
	loop  shardenv.Loop

	due      []*run
	overdue  []*run // they did not fit into an earlier tick; the oldest is last
	timers   clock.Timers[checkTimer]
	queries  int
	work     int    // queues and messages that the checks of the current tick have visited
	deferred []*run // they wait for a query to finish

	ctx    context.Context //nolint:containedctx // the shard's lifetime
	cancel context.CancelFunc
}

// checkState is the part of a run that checks uses.
type checkState struct {
	interval   time.Duration
	quietSince int64 // its last event or query, as a clock.Clock value
	checkAt    int64 // of its current timer, or 0
	isDue      bool  // listed in checks.due or checks.overdue, or touched while it is querying
	isQuerying bool  // or listed in checks.deferred
}

type checkTimer struct {
	at int64
	id string
}

// Before orders timers by their time.
func (c checkTimer) Before(other checkTimer) bool { return c.at < other.at }

func (c *checks) open(now *clock.Tick, loop shardenv.Loop) {
	c.clock, c.loop = now, loop
	c.ctx, c.cancel = context.WithCancel(context.Background())
}

// touch makes the next tick check r.
func (c *checks) touch(r *run) {
	r.interval, r.quietSince = 0, c.clock.Now
	c.add(r)
}

func (c *checks) add(r *run) {
	if r.isDue || r.State == protocol.ExecutionOpen && r.changed == nil {
		return
	}
	if r.isDue = true; !r.isQuerying {
		c.due = append(c.due, r)
	}
}

// later starts r's timer.
func (c *checks) later(r *run, limit time.Duration) {
	r.interval = min(max(2*r.interval, minCheckInterval), limit)
	if at := c.clock.Now + int64(r.interval); r.checkAt == 0 || at < r.checkAt {
		r.checkAt = at
		c.timers.Add(checkTimer{at, r.id})
	}
}

// tick calls check for a batch of the executions that are due.
func (c *checks) tick(active map[string]*run, check func(*run)) {
	for len(c.timers) > 0 && c.timers[0].at <= c.clock.Now {
		timer := c.timers.RemoveFirst()
		if r := active[timer.id]; r != nil && r.checkAt == timer.at {
			r.checkAt = 0
			c.add(r)
		}
	}
	c.due, c.overdue = append(c.due, c.overdue...), nil
	for n := c.queries; n < maxQueries && len(c.deferred) > 0; n++ {
		c.due, c.deferred = append(c.due, c.deferred[0]), c.deferred[1:]
	}
	due := c.due
	c.due, c.work = nil, 0
	for i, r := range slices.Backward(due) { // deferred checks come first, and then the overdue ones
		if c.work >= shardhost.StepSize {
			c.overdue = due[:i+1]
			break
		}
		c.work += len(r.queues)
		r.isDue, r.isQuerying = false, false
		if active[r.id] == r && r.uncommitted == 0 { // a commit schedules another check
			check(r)
		}
	}
}

// next returns when tick must run next.
func (c *checks) next() int64 {
	switch {
	case len(c.due)+len(c.overdue) > 0, len(c.deferred) > 0 && c.queries < maxQueries:
		return c.clock.Now
	case len(c.timers) > 0:
		return c.timers[0].at
	default:
		return clock.Never
	}
}

// query calls work on another goroutine, and then done on the shard's. If too many queries are running, it calls
// neither, and checks r again later.
func (c *checks) query(r *run, work func(ctx context.Context), done func()) {
	if r.isDue { // the check itself has caused another one
		return
	}
	if r.isQuerying = true; c.queries >= maxQueries {
		c.deferred = append(c.deferred, r)
		return
	}
	c.queries++
	c.loop.Spawn(func() {
		ctx, cancel := context.WithTimeout(c.ctx, shardenv.QueryTimeout)
		defer cancel()
		work(ctx)
		c.loop.Post(func() {
			c.queries--
			if r.isQuerying = false; r.isDue {
				c.due = append(c.due, r)
			}
			done()
		})
	})
}
