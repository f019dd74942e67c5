package speed

import (
	"context"
	"time"
)

const (
	// The load test of a node on standby doubles its writes and pings between these sizes. Starting with the largest
	// would congest a slow link until NATS closes it.
	minTestSize = 16 << 10
	maxTestSize = 256 << 10
	// retestDelay is how long the rounds stay small after a failure, unless a peer is slow.
	retestDelay = 10 * time.Second

	// A slow node stays on standby for minBackoff. That time doubles, up to maxBackoff, whenever the node is slow again within
	// relapseWindow of its last departure.
	minBackoff    = 30 * time.Second
	maxBackoff    = 16 * time.Minute
	relapseWindow = time.Hour
)

// Backoff is the time on standby of a slow node while the other nodes are healthy. It limits the harm of a fault that a load test does not
// reveal. The zero value belongs to a node that has never been slow.
type Backoff struct {
	Since time.Time     `json:"since"`
	Delay time.Duration `json:"delay_ns"`
}

// Next returns the backoff of a node that goes on standby now.
func (b Backoff) Next(now time.Time) Backoff {
	if now.Sub(b.Since) >= relapseWindow {
		return Backoff{now, minBackoff}
	}
	return Backoff{now, min(2*b.Delay, maxBackoff)}
}

// Remaining returns how much longer the node must stay. That is at most Delay, even if the clock was set back.
func (b Backoff) Remaining(now time.Time) time.Duration {
	return b.Delay - min(max(now.Sub(b.Since), 0), b.Delay)
}

// AwaitRecovery blocks until a node on standby has passed a load test, and either its backoff has ended or a peer is
// slow. It fails only if ctx ends first. An idle node looks healthy on a slow link or with a small CPU quota, so the
// test has five rounds of growing size, or three if a peer is slow. Small rounds follow until the node returns, and any
// failure restarts the test.
func (m *Monitor) AwaitRecovery(ctx context.Context, backoff Backoff) error {
	var retestAt time.Time
	for size := minTestSize; ctx.Err() == nil; {
		roundSize := size
		if size > maxTestSize {
			roundSize = loadPadding
		}
		err := m.timeWrite(roundSize)
		m.updateCapacity()
		m.sendPing(m.o.Conn, channelMessages, 0)
		m.sendPing(m.o.Conn, channelPadded, roundSize)
		m.updateSample(measureScheduling(ctx, roundInterval))
		isFast, isNeeded := m.compareOnStandby(time.Now())
		switch isDue := time.Now().After(retestAt); {
		case !isFast || err != nil:
			if size = minTestSize; isDue && ctx.Err() == nil {
				m.o.Logger.Warn("node failed its load test and stays on standby", "can_write", err == nil)
				retestAt = time.Now().Add(retestDelay)
			}
		case size >= maxTestSize && (isNeeded || backoff.Remaining(time.Now()) == 0):
			return nil
		case size <= maxTestSize && isNeeded:
			size = min(4*size, maxTestSize)
		case size <= maxTestSize && isDue:
			size *= 2
		}
	}
	return ctx.Err()
}

// compareOnStandby reports whether this node keeps up with any peer, and whether any peer may be slow. One round
// suffices for the latter, because a mistake only shortens the backoff.
func (m *Monitor) compareOnStandby(now time.Time) (isFast, isNeeded bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, p := range m.peers {
		c := m.compare(now, p, true)
		isFast = isFast || keepsUp(m.own, p.trips[channelMessages].read(now), p.trips[channelPadded].read(now), p.latest)
		isNeeded = isNeeded || c.hasSlowDisk() || c.isSuspect()
	}
	return isFast, isNeeded || now.Sub(m.congestedAt) < maxSilence
}

// keepsUp reports whether the results of a load test are comparable to a peer's measurements. plain and padded are
// round trip times. The limits are stricter than those of a detector, so that a node near a limit does not flap.
func keepsUp(own sample, plain, padded time.Duration, peer pong) bool {
	const slowStartTrips = 10 // TCP needs several round trips for a large message, even on a fast link
	hasDisk := !isExcessive(2*own.Disk, diskFloor, peer.Sample.Disk)
	hasCPU := own.Capacity >= min(busyCores, peer.Sample.Capacity/2)
	hasLink := !isExcessive(plain, linkFloor, peer.Link) && !isExcessive(padded, linkFloor+slowStartTrips*plain, peer.Link)
	return hasDisk && hasCPU && hasLink
}
