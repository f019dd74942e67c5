package node

import (
	"fmt"
	"math/bits"
	"time"
)

const (
	// A delay is excessive if it exceeds its floor and is delayRatio times that of the voter.
	diskFloor  = 250 * time.Millisecond
	cpuFloor   = 25 * time.Millisecond
	linkFloor  = 300 * time.Millisecond
	delayRatio = 5

	// A node with an excessive delay is only busy if it uses busyCores or 1/coresRatio of the voter's capacity,
	// if its links carry busyRate, or if it writes busyRate more than twice as much as the voter.
	busyCores  = 0.5
	coresRatio = 4
	busyRate   = 2 << 20 // bytes per second

	// A node is slow if the same resource was slow in slowRounds of the last windowRounds.
	slowRounds   = 7
	windowRounds = 10
	// A voter abstains while a peer had an excessive delay in half of the last doubtRounds.
	doubtRounds = 4
)

// Sample holds a node's measurements of itself. Rates are in bytes per second.
type Sample struct {
	Disk    time.Duration `json:"disk_ns"` // the duration of a small write
	Written float64       `json:"written"`
	CPU     time.Duration `json:"cpu_ns"` // how long a runnable goroutine waits
	Cores   float64       `json:"cores"`  // in use
	// Capacity is the number of cores that the node obtained in its last load test, or 0 before the first.
	Capacity float64 `json:"capacity"`
	Received float64 `json:"received"` // from all other nodes
}

// HasSlowDisk reports whether the node's writes are slow, whatever those of other nodes are.
func (s Sample) HasSlowDisk() bool { return s.Disk > diskFloor }

// hasLocalDelay reports whether the node's disk or CPU can explain late replies.
func (s Sample) hasLocalDelay() bool { return s.HasSlowDisk() || s.CPU > cpuFloor }

// comparison holds what a node knows about itself and one peer in one round.
type comparison struct {
	own, peer Sample
	// link is the round trip time to the peer, and otherLinks the TypicalLink to third nodes.
	link, otherLinks time.Duration
	fromPeer         float64 // bytes per second
	// isLoaded is set if own.Capacity and the round trips come from a load test in progress.
	isLoaded bool
}

func isExcessive(delay, floor, reference time.Duration) bool {
	return delay > max(floor, delayRatio*reference)
}

func (c comparison) hasSlowDisk() bool {
	// A node that is short of CPU also takes long to notice the end of a write.
	return isExcessive(c.peer.Disk, diskFloor, max(c.own.Disk, c.peer.CPU)) && c.peer.Written < 2*c.own.Written+busyRate
}

func (c comparison) isStarved() bool {
	return isExcessive(c.peer.CPU, cpuFloor, c.own.CPU) && c.peer.Cores < busyCores
}

func (c comparison) isCongested() bool {
	return c.otherLinks > 0 && isExcessive(c.link, linkFloor, c.otherLinks) &&
		c.peer.Received+c.fromPeer < busyRate && !c.peer.hasLocalDelay() && !c.own.hasLocalDelay()
}

// isSuspect reports whether the peer needs a load test.
func (c comparison) isSuspect() bool { return c.isStarved() || c.isCongested() }

// detector decides whether one peer is slow. The zero value is ready to use.
type detector struct {
	disk, cpu, link history
	delayed         history // the rounds with any excessive delay, with or without a load test
	rounds          int
}

// observe adds a round.
func (d *detector) observe(c comparison) {
	const ms = time.Millisecond
	d.rounds++
	d.delayed.add(c.hasSlowDisk() || c.isSuspect())
	if d.disk.add(c.hasSlowDisk()) {
		d.disk.reason = fmt.Sprintf("its disk is slow (a write took %v, and %v on another node)", c.peer.Disk.Round(ms), c.own.Disk.Round(ms))
	}
	if d.cpu.add(c.isLoaded && c.isStarved() && coresRatio*c.peer.Cores < c.own.Capacity) {
		d.cpu.reason = fmt.Sprintf("its CPU is slow (it obtained %.2f cores, and another node %.2f)", c.peer.Cores, c.own.Capacity)
	}
	if d.link.add(c.isLoaded && c.isCongested()) {
		d.link.reason = fmt.Sprintf("its link is slow (a round trip took %v, and %v between other nodes)", c.link.Round(ms), c.otherLinks.Round(ms))
	}
}

// finding returns why the peer is slow, or "" if it is not.
func (d *detector) finding() string {
	for _, h := range []history{d.disk, d.cpu, d.link} {
		if bits.OnesCount(h.rounds) >= slowRounds {
			return h.reason
		}
	}
	return ""
}

// isInDoubt reports whether the peer has been delayed too often to vote for it. A voter that has just started, or whose
// link to a slow peer is too congested for measurements, must not outvote the node that has found it slow.
func (d *detector) isInDoubt() bool {
	return 2*bits.OnesCount(d.delayed.rounds%(1<<doubtRounds)) >= min(d.rounds, doubtRounds)
}

// history records in which of the last windowRounds a resource was slow.
type history struct {
	rounds uint   // one bit per round
	reason string // of the last slow round
}

// add records a round and returns isSlow.
func (h *history) add(isSlow bool) bool {
	h.rounds = (h.rounds << 1) % (1 << windowRounds)
	if isSlow {
		h.rounds++
	}
	return isSlow
}
