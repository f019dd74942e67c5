package room

import (
	"cmp"
	"slices"

	"github.com/waybill-mq/waybill/internal/shard/quota"
	"github.com/waybill-mq/waybill/internal/wire"
)

// The parts of a share, or of what idle runs leave of it. docs/decisions/0082-room-for-runs.md derives them.
const (
	totalLimit   = quota.RunLimit // of the share, for all runs together; the rest is for jobs and topics
	activeLimit  = 3.0 / 4        // of what idle runs leave, for the active runs together
	firstReserve = 3.0 / 8        // of the same, for the first run, which exceeds the third that is promised to it
	queuedLimit  = 1.0 / 4        // of the same, for the input of runs that have not begun
	minimumShare = 1.0 / 16       // of the share, for an application beside others that hold the rest
	smallRun     = 1.0 / 256
	// overshoot is the part of a share by which acknowledgments may exceed a limit, so that the handlers which were already
	// running need not wait.
	overshoot = 1.0 / 32
)

// resource selects memory or storage from a usage.
type resource func(wire.Usage) int64

var resources = [...]resource{
	func(u wire.Usage) int64 { return u.Memory },
	func(u wire.Usage) int64 { return u.Storage },
}

// pool describes one resource of a share in bytes, as it appears to the runs of one class.
type pool struct {
	share  float64
	failed float64 // the part of idle that failed runs hold
	idle   float64 // held by runs that are failed or wait, and so reserve nothing
	queued float64
	active float64
	// first and second are the sizes of the runs in ranked, and are part of active.
	first, second float64
	ranked        [2]string
	isMoving      bool
}

// newPool sums loads. Rate-limited runs are idle unless withThrottled is set.
func newPool(share float64, loads []*wire.RunLoad, of resource, withThrottled bool) pool {
	p := pool{share: share}
	var ranked []wire.RankedRun
	for _, l := range loads {
		p.failed += float64(of(l.Failed))
		p.idle += float64(of(l.Failed) + of(l.Waiting))
		p.queued += float64(of(l.Queued))
		p.active += float64(of(l.Running.Usage))
		p.isMoving, ranked = p.isMoving || l.IsMoving, append(ranked, l.Running.First...)
		if withThrottled {
			p.active, ranked = p.active+float64(of(l.Throttled.Usage)), append(ranked, l.Throttled.First...)
		} else {
			p.idle += float64(of(l.Throttled.Usage))
		}
	}
	slices.SortFunc(ranked, compareRanks)
	if len(ranked) > 0 {
		p.ranked[0], p.first = ranked[0].ID, float64(of(ranked[0].Usage))
	}
	if len(ranked) > 1 {
		p.ranked[1], p.second = ranked[1].ID, float64(of(ranked[1].Usage))
	}
	return p
}

// compareRanks orders runs by age, but the large ones first. A small run that never ends therefore reserves nothing.
func compareRanks(a, b wire.RankedRun) int {
	switch {
	case a.IsSmall == b.IsSmall:
		return cmp.Or(cmp.Compare(a.Started, b.Started), cmp.Compare(a.ID, b.ID))
	case a.IsSmall:
		return 1
	default:
		return -1
	}
}

func (p *pool) total() float64 { return p.idle + p.queued + p.active }

// available returns what the idle runs leave of the share.
func (p *pool) available() float64 { return p.share - p.idle }

// isCrowded reports whether the first run gets no further loan because of the idle runs. They may leave too little for its
// reserve or for its size, or they may have kept their own loans. All runs together may owe one reserve.
func (p *pool) isCrowded() bool {
	queued := min(p.queued, queuedLimit*p.available()) // the shards can accept more in a burst, which is no debt
	owed := p.idle + p.active + queued - (totalLimit+overshoot)*p.share
	reserve := firstReserve * p.available()
	isExhausted := owed > reserve || p.first >= reserve && p.total() >= totalLimit*p.share
	return p.idle > activeLimit*p.share || p.idle > overshoot*p.share && isExhausted
}

// add records that a run has grown since the pool was summed.
func (p *pool) add(id string, bytes float64) {
	switch p.active += bytes; id {
	case p.ranked[0]:
		p.first += bytes
	case p.ranked[1]:
		p.second += bytes
	}
}

// claim describes a run that wants to grow.
type claim struct {
	id       string
	size     float64
	expected float64 // the growth of all runs that the pool does not show yet
	isQueued bool
	isIdle   bool    // its size is part of pool.idle
	slack    float64 // the part of the share by which an acknowledgment may exceed a limit, or 0 for a delivery
}

// permits reports whether a run may grow. The other runs leave the first one enough to finish, and share the rest with the
// second one in the same way.
func (p *pool) permits(c claim) bool {
	available, slack := p.available(), c.slack*p.share
	if c.id == p.ranked[0] {
		// Other runs can hold its reserve. It then borrows from beyond the share, because no run would ever finish.
		hasRoom := p.total() < totalLimit*p.share+slack
		return c.size < activeLimit*available+slack && (hasRoom || c.size < firstReserve*available && !p.isCrowded())
	}
	room := min(activeLimit*available, totalLimit*p.share-p.idle)
	left := room - max(p.first, min(firstReserve*available, room*3/4))
	left = max(left-p.queued, left/3)
	others := p.active - p.first + c.expected
	if c.isIdle {
		others += c.size
	}
	limit := left * 3 / 4
	switch {
	case c.slack > 0: // a run that changes its rank or ceases to be small must not lose its running handlers
		limit = left
	case c.id == p.ranked[1]:
	case c.isQueued:
		limit = left * 7 / 8
	case c.size < smallRun*p.share:
		limit = left
	default:
		limit = (limit + p.second) / 2
	}
	return p.total()+c.expected < totalLimit*p.share+slack && others < limit+slack
}

// admitsStart reports whether another run may be accepted.
func (p *pool) admitsStart() bool {
	return p.queued < queuedLimit*p.available() && p.total() < totalLimit*p.share
}
