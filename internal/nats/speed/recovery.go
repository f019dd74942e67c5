package speed

import (
	"context"
	"time"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
)

const (
	// The load test of a node on standby doubles its writes and pings between these sizes. Starting with the largest
	// would congest a slow link until NATS closes it.
	minTestSize = 16 << 10
	maxTestSize = 256 << 10

	// A slow node stays on standby for minBackoff. That time doubles, up to maxBackoff, whenever the node is slow again within
	// relapseWindow of its last departure.
	minBackoff    = 30 * time.Second
	maxBackoff    = 16 * time.Minute
	relapseWindow = time.Hour
)

// Backoff is the minimum time on standby of a slow node. It limits the harm of a fault that a load test does not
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

// HasRecovered runs a load test on a node on standby, and reports whether the node keeps up with its peers. An idle
// node looks healthy on a slow link or with a small CPU quota. The test takes about 6 s, and ends at the first failure.
func (m *Monitor) HasRecovered(ctx context.Context) bool {
	m.mu.Lock()
	clear(m.peers)
	m.mu.Unlock()
	for size := minTestSize; size <= maxTestSize; size *= 2 {
		began := time.Now()
		writeProbe(m.o.File, size, m.o.IsSynced)
		own := sample{Disk: time.Since(began), Capacity: measureCapacity()}
		m.sendPing(m.o.Conn, channelMessages, 0)
		m.sendPing(m.o.Conn, channelPadded, size)
		if !mesh.Sleep(ctx, roundInterval) || !m.keepsUpWithAny(own) {
			return false
		}
	}
	return true
}

func (m *Monitor) keepsUpWithAny(own sample) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	for _, p := range m.peers {
		if keepsUp(own, p.trips[channelMessages].read(now), p.trips[channelPadded].read(now), p.latest) {
			return true
		}
	}
	return false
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
