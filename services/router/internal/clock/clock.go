// Package clock provides the monotonic time base that a router's components share.
package clock

import (
	"math"
	"time"
)

// Clock measures monotonic nanoseconds since its creation. Timeouts use it so that changes to the
// system clock do not affect them.
type Clock struct{ started time.Time }

// New returns a clock that starts now.
func New() Clock { return Clock{time.Now()} }

// At returns the clock's value at t.
func (c Clock) At(t time.Time) int64 { return int64(t.Sub(c.started)) }

// Now returns the clock's current value.
func (c Clock) Now() int64 { return c.At(time.Now()) }

// Never is the deadline of a component that has no timer running.
const Never int64 = math.MaxInt64

// Tick is the time at which a shard's current batch of work began. The shard updates it and its
// components read it, so that they never query the system clock.
type Tick struct {
	Now  int64 // a Clock value, for timeouts
	Wall int64 // the mesh time in Unix nanoseconds, for due times
}
