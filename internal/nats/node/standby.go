package node

import (
	"cmp"
	"maps"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
)

const (
	// A node returns despite its fault if a store has lacked a healthy majority for spareTimeout, or a leader for
	// ElectionTimeout.
	spareTimeout = 2 * time.Second
	// ElectionTimeout is how long a store may have no leader before a node on standby concludes that it is needed.
	ElectionTimeout = 30 * time.Second

	// The load test of a node on standby doubles its writes and pings between these sizes. Starting with the largest
	// would congest a slow link until NATS closes it.
	minTestLoad = 16 << 10
	maxTestLoad = 256 << 10
	// retestDelay is the time between a failed load test and the next.
	retestDelay = 10 * time.Second

	// The backoff is minBackoff. It doubles, up to maxBackoff, whenever the node leaves again within relapseWindow of its
	// last departure.
	minBackoff    = 30 * time.Second
	maxBackoff    = 16 * time.Minute
	relapseWindow = time.Hour
)

// Backoff is the time on standby before the first load test. It limits the harm of a fault that the test does not
// reveal. The zero value belongs to a node that has never had such a fault.
type Backoff struct {
	Since time.Time     `json:"since"`
	Delay time.Duration `json:"delay_ns"`
}

// hasBackoff reports whether a fault can be invisible on an idle node.
func hasBackoff(kind wire.FaultKind) bool { return kind == wire.FaultSlow || kind == wire.FaultDisk }

// next returns the backoff of a node that goes on standby now.
func (b Backoff) next(now time.Time) Backoff {
	if now.Sub(b.Since) >= relapseWindow {
		return Backoff{now, minBackoff}
	}
	return Backoff{now, min(2*b.Delay, maxBackoff)}
}

// remaining returns how much longer the node must wait. That is at most Delay, even if the clock was set back.
func (b Backoff) remaining(now time.Time) time.Duration {
	return b.Delay - min(max(now.Sub(b.Since), 0), b.Delay)
}

// standby is the progress of a node on standby towards its return.
type standby struct {
	neededSince     time.Time // the time of the first report that showed a store without a healthy majority, or zero
	leaderlessSince time.Time // zero while the stores have leaders
	testAt          time.Time // the earliest start of the next load test
	testLoad        int       // of the current step of the load test, or 0 outside a test
}

func (s *State) decideOnStandby(d *Decision, o *Observation, others view, now time.Time) {
	d.Report.Groups = s.note.Groups
	d.Problem = cmp.Or(o.Failure, o.Fault, new(s.note.NodeFault))
	isNeeded := s.standby.isNeeded(&d.Report, o, others, now)
	needsTest := hasBackoff(s.note.Kind) || s.note.Kind == wire.FaultLink
	switch {
	case o.Failure != nil, o.Writing >= HangTimeout, o.Fault != nil && !isNeeded:
		s.standby.testLoad = 0
	case isNeeded, !needsTest:
		d.Action = Return
	default:
		s.advanceTest(d, o, now)
	}
}

// isNeeded reports whether the cluster needs the node own despite its fault. Only the reports of other nodes can show
// that. A node with a bad link misses replies, and one that reaches no other node cannot complete a quorum.
func (sb *standby) isNeeded(own *Report, o *Observation, others view, now time.Time) bool {
	newest, voters := others.newest(own.Name), maps.Clone(others)
	voters[own.Name] = dated{Report: own}
	// A slow node can take many seconds to learn of the votes and to report that it is unfit.
	isHealthy := func(r dated) bool { return r.isHealthy() && countVotes(r.Name, voters) == nil }
	switch {
	case len(others) == 0 || others.canSpare(own, isHealthy):
		sb.neededSince = time.Time{}
	case sb.neededSince.IsZero():
		sb.neededSince = newest
	}
	if !o.IsLeaderless || sb.leaderlessSince.IsZero() {
		sb.leaderlessSince = now
	}
	return !sb.neededSince.IsZero() && newest.Sub(sb.neededSince) >= spareTimeout || now.Sub(sb.leaderlessSince) >= ElectionTimeout
}

// advanceTest starts, continues or ends the load test. An idle node looks healthy on a slow link or with a small CPU
// quota.
func (s *State) advanceTest(d *Decision, o *Observation, now time.Time) {
	sb, reachesAll := &s.standby, len(o.Peers) > 0
	for name := range s.peers {
		reachesAll = reachesAll && !s.peers[name].isOnlyRelayed
	}
	switch isOnTime, isAnswered := keepsUp(s.note.Kind, o, now); {
	case sb.testLoad == 0:
		if reachesAll && !now.Before(sb.testAt) {
			sb.testLoad = minTestLoad
		}
	case !reachesAll || !isOnTime:
		sb.testLoad, sb.testAt, d.HasFailedTest = 0, now.Add(retestDelay), true
	case !isAnswered:
		d.Load = 0 // the reply to another padded ping would be taken for the awaited one
		return
	case sb.testLoad < maxTestLoad:
		sb.testLoad *= 2
	default:
		d.Action = Return
	}
	d.Load = cmp.Or(sb.testLoad, d.Load)
}

// keepsUp reports whether the results of a round of the load test are comparable to the measurements of any peer, and
// whether such a peer has answered the padded ping. The limits are stricter than those of a detector, so that a node
// near a limit does not flap.
func keepsUp(kind wire.FaultKind, o *Observation, now time.Time) (isOnTime, isAnswered bool) {
	const slowStartTrips = 10 // TCP needs several round trips for a large message, even on a fast link
	for _, p := range o.Peers {
		hasDisk := !isExcessive(2*o.Own.Disk, diskFloor, p.Sample.Disk)
		hasCPU := o.Own.Capacity >= min(busyCores, p.Sample.Capacity/2)
		hasLink := !isExcessive(p.Plain, linkFloor, p.OtherLinks) && !isExcessive(p.Padded, linkFloor+slowStartTrips*p.Plain, p.OtherLinks)
		if now.Sub(p.RepliedAt) < replyDelay && hasLink && (kind == wire.FaultLink || hasDisk && hasCPU) {
			isOnTime, isAnswered = true, isAnswered || !p.AwaitsPadded
		}
	}
	return isOnTime, isAnswered
}
