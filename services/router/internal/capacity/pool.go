// Package capacity decides which runs may start and grow. It has no clock, and does no input or output.
//
// docs/concepts/capacity.md states the rules, and docs/design/quotas.md#room-for-runs derives them. Each rule applies to
// memory and to storage.
package capacity

import (
	"cmp"
	"fmt"
	"math"

	"github.com/waybill-mq/waybill/internal/shard/quota"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// The room of an application is the part of the share that the other applications leave.
const (
	growthLimit = quota.RunLimit // of the room: all further growth is a loan
	margin      = 1.0 / 32       // of the room: what the runs apart from the borrower may owe, and what may be queued while it is full
	smallRun    = 1.0 / 256      // of the room: a smaller run may use the margin
	promised    = 1.0 / 4        // of the room: the borrower may always reach it
	loanLimit   = 3.0 / 5        // of what the other runs leave of the ceiling: no run grows beyond it
	runLimit    = 3.0 / 4        // of the largest share: likewise
)

// resource selects memory or storage from a usage.
type resource int

const (
	memory resource = iota
	storage
	resources // their number
)

func (res resource) String() string { return [...]string{"memory", "storage"}[res] }

func (res resource) of(u *wire.Usage) *int64 {
	if res == memory {
		return &u.Memory
	}
	return &u.Storage
}

func (res resource) in(u wire.Usage) float64 { return float64(*res.of(&u)) }

// Pool describes the runs of one user in the whole mesh, as the shards have reported them, and with one shard's changes since.
type Pool struct {
	limits       quota.RunRoom
	peers        float64
	applications map[string]*application
	total        wire.Usage
	largest      [resources][2]*application // the two that hold most of each resource
	borrower     string
}

// application sums the runs of one application.
type application struct {
	wire.RunLoad

	grown wire.Usage // what the shard's runs have added since the reports, apart from the borrower
}

// NewPool sums the loads of a user's runs, and chooses the borrower. Each shard makes the same choice from the same loads.
func NewPool(limits quota.RunRoom, loads []*wire.RunLoad, shards int) *Pool {
	p := &Pool{limits: limits, peers: float64(shards - 1), applications: make(map[string]*application)}
	for _, l := range loads {
		a := p.application(l.Application)
		a.Failed, a.Waiting, a.Queued = a.Failed.Add(l.Failed), a.Waiting.Add(l.Waiting).Add(l.Throttled.Usage), a.Queued.Add(l.Queued)
		a.Running.Usage, a.Owed, a.OwedByIdle = a.Running.Usage.Add(l.Running.Usage), a.Owed.Add(l.Owed), a.OwedByIdle.Add(l.OwedByIdle)
		p.total, a.Claim = p.total.Add(l.Total()), first(a.Claim, l.Claim)
	}
	for res := range resources {
		largest := [2]*application{new(application), new(application)}
		for _, a := range p.applications {
			if held := res.in(a.Total()); held > res.in(largest[0].Total()) {
				largest = [2]*application{a, largest[0]}
			} else if held > res.in(largest[1].Total()) {
				largest[1] = a
			}
		}
		p.largest[res] = largest
	}
	var claim *wire.RunClaim
	for _, a := range p.applications {
		if p.mayBorrow(a) {
			claim = first(claim, a.Claim)
		}
	}
	if claim != nil {
		p.borrower = claim.ID
	}
	return p
}

// mayBorrow reports whether the idle runs of a owe little more than the margin. Further borrowers would otherwise leave them,
// and the other applications, no reserve to finish.
func (p *Pool) mayBorrow(a *application) bool {
	for _, v := range p.views(a) {
		if v.in(a.OwedByIdle) > 2*margin*v.room {
			return false
		}
	}
	return true
}

func (p *Pool) application(name string) *application {
	a := p.applications[name]
	if a == nil {
		a = new(application)
		p.applications[name] = a
	}
	return a
}

// first returns the claim that comes first: that of the latest borrower, or else of the oldest run. Either may be nil. The
// order uses nothing that changes while a run grows, because each shard knows its own runs better than those of the others.
func first(a, b *wire.RunClaim) *wire.RunClaim {
	if a == nil || b != nil && cmp.Or(cmp.Compare(a.LentAt, b.LentAt), cmp.Compare(b.Started, a.Started), cmp.Compare(b.ID, a.ID)) < 0 {
		return b
	}
	return a
}

// view describes one resource in bytes, as it appears to one application.
type view struct {
	resource

	most       float64
	room, held float64
	unused     float64 // of the ceiling
	guess      float64 // what the other shards have added to held since their reports, if they grow like this one
}

// views describes both resources. One whose quota is unknown is unlimited.
func (p *Pool) views(a *application) (all [resources]view) {
	const unlimited = math.MaxInt64
	total := a.Total()
	for res := range resources {
		share, held, largest := res.in(p.limits.Share), res.in(total), p.largest[res][0]
		if share == 0 {
			all[res] = view{resource: res, most: unlimited, room: unlimited, unused: unlimited}
			continue
		}
		if largest == a {
			largest = p.largest[res][1]
		}
		// What one application holds beyond its limit is a loan, which must not take the room of the others.
		others := res.in(p.total) - held - max(0, res.in(largest.Total())-growthLimit*share)
		all[res] = view{
			resource: res, most: res.in(p.limits.Most), room: max(0, share-others), held: held,
			unused: res.in(p.limits.Ceiling) - res.in(p.total), guess: p.peers * max(0, res.in(a.grown)),
		}
	}
	return all
}

// isFull reports whether the application's runs have reached their limit after the expected growth.
func (v *view) isFull(expected float64) bool { return v.held+expected >= growthLimit*v.room }

func (v *view) hasMargin(a *application, expected float64) bool {
	return v.in(a.Owed)+expected < margin*v.room
}

// limitOf returns the size at which r stops growing, even on a loan.
func (v *view) limitOf(r *Run) float64 {
	left := v.unused + v.in(r.Size)
	return min(runLimit*v.most, max(loanLimit*left, min(promised*v.room, left)))
}

// CheckStart returns QUOTA_EXCEEDED unless an application may start another run. A client gets the refusal, so it rests on
// no guess about other shards.
func (p *Pool) CheckStart(name string) error {
	a := p.application(name)
	for _, v := range p.views(a) {
		// The queued runs must leave each other room to begin.
		if v.in(a.Queued) >= growthLimit*(growthLimit*v.room-v.in(a.Failed.Add(a.Waiting))) || v.isFull(0) && v.in(a.Queued) >= margin*v.room {
			return protocol.Errorf(protocol.CodeQuotaExceeded, "the execution was not started, because %s: "+
				"start it again when others have finished, start their workers, redrive or cancel the failed ones (see `waybill execution ls`), or "+wire.PruneAdvice, v.describe(a))
		}
	}
	return nil
}

const mib = 1 << 20

// describe returns a clause that explains what holds the resource.
func (v *view) describe(a *application) string {
	return fmt.Sprintf("other applications and data leave its application %.1f MiB of %s, of which failed executions hold %.1f MiB, waiting ones %.1f, queued ones %.1f and running ones %.1f",
		v.room/mib, v.resource, v.in(a.Failed)/mib, v.in(a.Waiting)/mib, v.in(a.Queued)/mib, v.in(a.Running.Usage)/mib)
}
