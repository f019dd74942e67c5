package lease

import "time"

const (
	// A lease lasts for stretchFactor renewals, and at most maxStretch times Options.Lease.
	stretchFactor = 6
	maxStretch    = 18
	// maxTimeoutStretch limits the timeout of a renewal, as a multiple of Options.Lease.
	maxTimeoutStretch = 4
	// maxWritesPerRenewal separates slow storage from an outage. If a renewal took longer than that many of its final
	// write, it waited for something that has ended, such as an election.
	maxWritesPerRenewal = 10
	// Overload comes in bursts. For burstMemory after a write that took more than a heartbeat interval and a second, leases
	// are at least burstStretch times as long.
	burstMemory  = 30 * time.Second
	burstStretch = 3
)

// pace adapts the length of an instance's leases to the time that renewals take. With a fixed length, slow storage
// would make all leases expire, and the resulting failovers would add to the overload.
type pace struct {
	base     time.Duration // Options.Lease
	previous time.Duration // the duration of the last successful renewal
	since    time.Time     // the first attempt of the current renewal; zero between renewals
	slowAt   time.Time     // the end of the last slow write
}

// begin records an attempt to renew.
func (p *pace) begin(now time.Time) {
	if p.since.IsZero() {
		p.since = now
	}
}

// succeed ends a renewal whose final write took the given time.
func (p *pace) succeed(now time.Time, write time.Duration) {
	if write > max(p.base, DefaultTTL)/5 {
		p.slowAt = now
	}
	p.previous, p.since = min(p.estimate(now)/2+now.Sub(p.since)/2, maxWritesPerRenewal*write), time.Time{}
}

// estimate returns how long a renewal currently takes.
func (p *pace) estimate(now time.Time) time.Duration {
	if p.since.IsZero() {
		return p.previous
	}
	return max(p.previous, now.Sub(p.since))
}

// lease returns the length of a lease that starts now.
func (p *pace) lease(now time.Time) time.Duration {
	least := p.base
	if now.Sub(p.slowAt) < burstMemory {
		least *= burstStretch
	}
	return min(max(stretchFactor*p.estimate(now), least), maxStretch*p.base)
}

// timeout returns the time limit for an attempt to renew.
func (p *pace) timeout(now time.Time) time.Duration {
	return min(p.lease(now), maxTimeoutStretch*p.base)
}
