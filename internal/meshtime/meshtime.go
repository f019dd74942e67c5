// Package meshtime provides the mesh time: the time of day on which the processes of a mesh agree. Use it for every
// time that is stored, sent to another process, or compared with such a time. Use package time for timeouts.
//
// The mesh time is the system time until package timesync sets an Anchor. It then follows the monotonic clock, so a
// step of the system clock has no effect. Like the system clock, the anchor belongs to the whole process.
package meshtime

import (
	"sync/atomic"
	"time"
)

// Precision is the largest difference between the system time and an Anchor for which the system time is used.
const Precision = 100 * time.Millisecond

// Anchor states the mesh time at one instant.
type Anchor struct {
	Local time.Time // a result of time.Now, with its monotonic reading
	Mesh  time.Time
}

// At converts a result of time.Now to the mesh time in UTC. A nil Anchor returns the system time.
func (a *Anchor) At(local time.Time) time.Time {
	system := local.UTC() // drops the monotonic reading
	if a == nil {
		return system
	}
	derived := a.Mesh.UTC().Add(local.Sub(a.Local))
	if derived.Sub(system).Abs() <= Precision {
		return system
	}
	return derived
}

var current atomic.Pointer[Anchor]

// Set replaces the anchor of the process. nil selects the system time.
func Set(a *Anchor) { current.Store(a) }

// At converts a result of time.Now to the mesh time in UTC.
func At(local time.Time) time.Time { return current.Load().At(local) }

// Now returns the mesh time in UTC. The result has no monotonic reading: do not pass it to time.Since, time.Until or a
// deadline.
func Now() time.Time { return At(time.Now()) }

// Since returns the mesh time that has passed since t.
func Since(t time.Time) time.Duration { return Now().Sub(t) }

// Until returns the mesh time that remains until t.
func Until(t time.Time) time.Duration { return t.Sub(Now()) }
