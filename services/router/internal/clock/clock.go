// Package clock provides the monotonic time base that a router's components share.
package clock

import (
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
