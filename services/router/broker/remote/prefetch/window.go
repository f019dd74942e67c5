// Package prefetch sizes the extra messages that a router takes from a remote broker, beyond the demand of a queue's
// consumers, so that handlers do not wait for the broker's round trip. See docs/design/flow-control.md#prefetch-from-a-remote-broker.
package prefetch

import (
	"cmp"
	"sync"
	"time"
)

// Period is the time over which a Window counts settlements. The extra messages are at most the work of one Period.
const Period = time.Second

const (
	minExtra = 16
	maxExtra = 1024
	// growth is the factor between two sizes. It is large because a driver may restart its consumer for each change.
	growth = 4
	// A Period is slow if it settles less than 1/slowDivisor of the extra messages. The window closes after
	// maxSlowPeriods consecutive ones.
	slowDivisor    = 8
	maxSlowPeriods = 2
	sizeSamples    = 64 // arrivals in the moving average of the message size
	shareDivisor   = 8  // a window gets at most this fraction of the bytes that the other windows leave
)

// Budget limits the bytes that a set of windows reserves. It is safe for concurrent use.
type Budget struct {
	mu   sync.Mutex
	free int
}

// NewBudget returns a budget of the given number of bytes.
func NewBudget(bytes int) *Budget { return &Budget{free: bytes} }

// Window holds the number of extra messages of one queue. Its base is the number that the queue's consumers demand.
type Window struct {
	Budget *Budget

	extra    int
	meanSize int
	unit     int // bytes reserved per message
	reserved int // bytes

	burstStart  time.Time
	burst       int // settlements since burstStart
	settled     int // settlements since the last Tick
	slowPeriods int
}

// Extra returns the number of messages to prefetch beyond the base.
func (w *Window) Extra() int { return w.extra }

// HasReservation reports whether the window uses its budget. Tick must then be called once per Period.
func (w *Window) HasReservation() bool { return w.reserved > 0 }

// Arrive records a message of size bytes, which must be positive. It reports whether Extra has changed.
func (w *Window) Arrive(size int) bool {
	w.meanSize = cmp.Or(w.meanSize, size)
	w.meanSize += (size - w.meanSize) / sizeSamples
	return w.extra > 0 && w.meanSize > w.unit && w.resize(0, w.extra)
}

// Settle records the end of a message that has arrived. It reports whether Extra has changed.
func (w *Window) Settle(base int, now time.Time) bool {
	if now.Sub(w.burstStart) > Period {
		w.burstStart, w.burst = now, 0
	}
	w.settled++
	w.burst++
	next := max(minExtra, growth*max(base, w.extra))
	if w.burst < next {
		return false
	}
	w.burstStart, w.burst, w.slowPeriods = now, 0, 0
	return w.resize(w.extra+w.extra/2+1, min(next, maxExtra))
}

// resize sets extra to as much of most as the budget allows, unless that is below least. It reserves twice the mean
// size per message, so that ordinary variations cause no change.
func (w *Window) resize(least, most int) (isChanged bool) {
	b := w.Budget
	b.mu.Lock()
	defer b.mu.Unlock()
	available, unit := b.free+w.reserved, 2*w.meanSize
	n := min(most, available/shareDivisor/unit)
	if n < least {
		return false
	}
	isChanged = n != w.extra
	w.extra, w.unit, w.reserved = n, unit, max(w.reserved, n*unit)
	b.free = available - w.reserved
	return isChanged
}

// Tick ends a Period and reports whether Extra has changed. surplus is the number of unsettled messages beyond the
// base. Their bytes stay reserved after the window has closed.
func (w *Window) Tick(surplus int) (isChanged bool) {
	w.slowPeriods++
	if w.settled*slowDivisor >= w.extra {
		w.slowPeriods = 0
	}
	w.settled = 0
	if w.slowPeriods >= maxSlowPeriods {
		w.extra, isChanged = 0, true
	}
	w.releaseAbove(max(w.extra, surplus) * w.unit)
	return isChanged
}

// Reset closes the window and releases its reservation.
func (w *Window) Reset() {
	w.extra, w.burst = 0, 0
	w.releaseAbove(0)
}

func (w *Window) releaseAbove(bytes int) {
	if w.reserved <= bytes {
		return
	}
	w.Budget.mu.Lock()
	defer w.Budget.mu.Unlock()
	w.Budget.free += w.reserved - bytes
	w.reserved = bytes
}
