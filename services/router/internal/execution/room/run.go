package room

import (
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/services/router/internal/capacity"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
)

// Run is an execution that a start request has created, or that keeps results, keys or held messages.
type Run struct {
	capacity.Run

	User string
	// CountsMessages is set if a start request has created the run. Publishers decide the size of any other execution's
	// messages, which therefore count like jobs.
	CountsMessages bool
	IsMoving       bool // it has work that needs no further room
	IsBlocked      bool // it has work that waits for room
	IsOversized    bool // it has failed for its size, or would have if it were not open
	hasChanged     bool // it has had an event since it was measured
	hasEnded       bool
	Progress       Progress

	routes     []route
	expected   *wire.Usage // of its user and application
	staged     wire.Usage  // estimates the uncommitted records, which a survey cannot measure
	stuckSince int64       // 0 unless it is blocked, not moving and too large
}

// retryPatience is how long a run may only retry or snooze before it counts as waiting, and so passes its loan on.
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

// maxAttempts is the number of acknowledgments at which a route's growth is halved, so that recent ones weigh most.
const maxAttempts = 32

// route estimates how the acknowledgments of one queue change the size of its run.
type route struct {
	queue    *queue.Queue
	growth   wire.Usage // the sum of the recent ones
	attempts int
	expected wire.Usage // from its deliveries in flight
}

func (rt *route) meanGrowth() wire.Usage {
	const assumedFanOut = 16
	if rt.attempts == 0 {
		return ledger.EstimateUsage(assumedFanOut, 0)
	}
	return wire.Usage{Memory: max(0, rt.growth.Memory) / int64(rt.attempts), Storage: max(0, rt.growth.Storage) / int64(rt.attempts)}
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
