package capacity

import (
	"cmp"
	"fmt"

	"github.com/waybill-mq/waybill/internal/wire"
)

// Class states whether a run would use more room if it had it.
type Class uint8

// The classes of runs. Waiting and failed runs are idle.
const (
	Running Class = iota
	Waiting       // for a worker, a broker, an operator, a timer or a signal
	Failed
)

// Run is the state of one run. Its shard keeps it from one Pool to the next.
type Run struct {
	ID, Application string
	Started         int64 // Unix milliseconds
	Size            wire.Usage
	Class           Class
	HasBegun        bool // one of its messages has been acknowledged

	isStopped bool       // it has needed a loan since it was last idle, or its application last had room
	lentAt    int64      // see wire.RunClaim
	owed      wire.Usage // the part of Size that it has added while its application was full
}

// Step is a request of a run to grow.
type Step struct {
	// Growth selects the resources that the step needs: those in which it is positive.
	Growth wire.Usage
	// Expected is the growth that the application's deliveries in flight on this shard will cause.
	Expected wire.Usage
	// HasRun is set for the acknowledgment of a handler. It may use the margin, so that the handler need not run again.
	HasRun bool
}

// Permits reports whether r may take a step now. A run that needs a loan claims it in its next Count.
func (p *Pool) Permits(r *Run, s Step) bool {
	a, isPermitted := p.application(r.Application), true
	for _, v := range p.views(a) {
		size, expected := v.in(r.Size), v.in(s.Expected)+v.guess
		switch {
		case v.in(s.Growth) <= 0:
		case size >= v.limitOf(r):
			r.isStopped, isPermitted = true, false
		case !v.isFull(expected):
		case (s.HasRun || size < smallRun*v.room) && v.hasMargin(a, min(expected, v.held+expected-growthLimit*v.room)):
		default:
			r.isStopped, isPermitted = true, isPermitted && p.IsBorrower(r)
		}
	}
	return isPermitted
}

// IsBorrower reports whether r may grow while its application is full.
func (p *Pool) IsBorrower(r *Run) bool { return r.ID == p.borrower }

// Add changes the size of r.
func (p *Pool) Add(r *Run, growth wire.Usage) {
	a, owed := p.application(r.Application), r.owed
	for _, v := range p.views(a) {
		change := v.in(growth)
		if change > 0 {
			change = min(change, max(0, v.held+change-growthLimit*v.room))
		}
		*v.of(&r.owed) = int64(max(0, v.in(owed)+change))
	}
	if !p.IsBorrower(r) {
		a.Owed, a.grown = a.Owed.Add(r.owed).Sub(owed), a.grown.Add(growth)
	}
	class := classOf(r, &a.RunLoad)
	*class, r.Size, p.total = class.Add(growth), r.Size.Add(growth), p.total.Add(growth)
}

// Move applies a change of r's class, or of HasBegun.
func (p *Pool) Move(r *Run, change func()) {
	a := p.application(r.Application)
	from := classOf(r, &a.RunLoad)
	change()
	*from = from.Sub(r.Size)
	to := classOf(r, &a.RunLoad)
	*to = to.Add(r.Size)
}

// classOf returns the sum of l that includes r.
func classOf(r *Run, l *wire.RunLoad) *wire.Usage {
	switch {
	case r.Class == Failed:
		return &l.Failed
	case !r.HasBegun:
		return &l.Queued
	case r.Class == Waiting:
		return &l.Waiting
	default:
		return &l.Running.Usage
	}
}

// Count adds r, which has just been measured, to the next report of its shard. now is in Unix milliseconds.
func (p *Pool) Count(r *Run, l *wire.RunLoad, now int64) {
	a := p.application(r.Application)
	isFull, isAtLimit := false, false
	for _, v := range p.views(a) {
		if *v.of(&r.owed) = min(*v.of(&r.owed), *v.of(&r.Size)); !v.isFull(0) {
			*v.of(&r.owed) = 0
		}
		isFull, isAtLimit = isFull || v.isFull(0), isAtLimit || v.in(r.Size) >= v.limitOf(r)
	}
	if !isFull {
		r.lentAt = 0
	} else if p.IsBorrower(r) {
		r.lentAt = cmp.Or(r.lentAt, now)
	}
	class, isIdle := classOf(r, l), r.Class != Running || r.isStopped && isAtLimit
	if *class = class.Add(r.Size); isIdle || !p.IsBorrower(r) {
		l.Owed = l.Owed.Add(r.owed)
	}
	switch {
	case isIdle:
		l.OwedByIdle, r.isStopped = l.OwedByIdle.Add(r.owed), r.isStopped && r.Class == Running
	case r.isStopped:
		l.Claim, r.isStopped = first(l.Claim, &wire.RunClaim{ID: r.ID, Started: r.Started, LentAt: r.lentAt}), isFull
	}
}

// Oversize returns why r, which cannot continue, must fail. It returns "" if r must wait, because other data holds its room.
func (p *Pool) Oversize(r *Run) (cause string) {
	a := p.application(r.Application)
	for _, v := range p.views(a) {
		if size := v.in(r.Size); size >= v.limitOf(r) && size >= promised*v.most {
			return fmt.Sprintf("it holds %.1f MiB and has no room for its next step; %s. It resumes if the mesh gets more room; "+
				"otherwise cancel it, and use inner joins, smaller results or several executions", size/mib, v.describe(a))
		}
	}
	return ""
}

// HasRoomAgain reports whether r, which has failed for its size, could now grow by a quarter.
func (p *Pool) HasRoomAgain(r *Run) bool {
	for _, v := range p.views(p.application(r.Application)) {
		if (1+promised)*v.in(r.Size) >= v.limitOf(r) {
			return false
		}
	}
	return true
}
