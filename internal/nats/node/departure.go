package node

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
)

// spaceDelay is how long only this node's disk must be nearly full before it goes on standby. The disks of all nodes
// fill at about the same time if the cause is the backlog.
const spaceDelay = 3 * time.Second

// departure is the progress of a node in service towards standby.
//
// A node first reports that it is unfit, and then counts only the reports that it has requested since. Of several nodes
// that leave at about the same time, the last to announce it therefore counts none of the others. No node has to promise
// anything, and neither a lost message nor a restart can cost the quorum.
type departure struct {
	isAnnounced bool      // the last Report was unfit
	since       time.Time // from when the replies have been unfit without a break; zero until a round has sent them
}

func (s *State) decideInService(d *Decision, o *Observation, others view, now time.Time) {
	var slow *wire.NodeFault
	if s.rounds > slowRounds { // earlier votes are about the process that this one has replaced
		slow = countVotes(s.name, others)
	}
	fault := cmp.Or(o.Fault, slow, linkFault(&d.Report, others))
	d.Problem = fault
	if fault == nil && len(d.Report.Unreachable) > 0 {
		d.Problem = brokenLink(s.name, d.Report.Unreachable[0])
	}

	// A node that cannot write is already missing from every quorum, and one that is stopping soon will be.
	forced, isHung, isStopping := o.Failure, o.Writing >= HangTimeout, o.State == wire.NodeStopping
	if forced == nil && isHung && (isStopping || hasFasterPeer(o, now)) {
		forced = &wire.NodeFault{Kind: wire.FaultDisk, Detail: "its disk has not completed a write for " + HangTimeout.String()}
	}
	if forced == nil && isStopping {
		forced = slow
	}

	d.Report.IsUnfit = fault != nil || forced != nil || isHung || o.IsDamaged
	switch {
	case !d.Report.IsUnfit || !s.departure.isAnnounced:
		s.departure = departure{isAnnounced: d.Report.IsUnfit}
	case s.departure.since.IsZero():
		s.departure.since = o.Began
	}
	if forced != nil || fault != nil && !isStopping && s.departure.isSafe(fault.Kind, &d.Report, others) {
		d.Action, d.Note = Leave, Note{*cmp.Or(forced, fault), o.Replication.Groups, s.note.Backoff}
		if hasBackoff(d.Note.Kind) {
			d.Note.Backoff = d.Note.Backoff.next(now)
		}
	}
}

// isSafe reports whether every store keeps a healthy majority if the node own leaves now.
func (p departure) isSafe(kind wire.FaultKind, own *Report, others view) bool {
	from := p.since
	if kind == wire.FaultSpace {
		from = from.Add(spaceDelay)
	}
	return !p.since.IsZero() && len(own.Groups) > 0 && others.canSpare(own, func(r dated) bool {
		return !r.at.Before(from) && r.isHealthy() && r.canReplace(own.ID)
	})
}

// countVotes returns a fault if more nodes find the named one slow than do not.
func countVotes(name string, voters view) *wire.NodeFault {
	margin, reason := 0, ""
	for _, voter := range slices.Sorted(maps.Keys(voters)) {
		switch vote, hasVoted := voters[voter].Votes[name]; {
		case vote != "":
			margin, reason = margin+1, vote
		case hasVoted:
			margin--
		}
	}
	if margin <= 0 {
		return nil
	}
	return &wire.NodeFault{Kind: wire.FaultSlow, Detail: reason}
}

// linkFault returns a fault if the node own is the end of a broken link that should leave. That is the end with more
// broken links, the one that is still starting, or else the one with the greater name.
func linkFault(own *Report, others view) *wire.NodeFault {
	for _, name := range own.Unreachable {
		end := others[name]
		order := cmp.Or(cmp.Compare(len(own.Unreachable), len(end.Unreachable)), cmp.Compare(startRank(own), startRank(end.Report)), cmp.Compare(own.Name, name))
		if order > 0 && end.isHealthy() && slices.Contains(end.Unreachable, own.Name) && isCleared(name, others) {
			return brokenLink(own.Name, name)
		}
	}
	return nil
}

func startRank(r *Report) int {
	if r.State == wire.NodeStarting {
		return 1
	}
	return 0
}

// isCleared reports whether a third node has found that the named one is not slow. NATS closes a congested route, which
// resembles a broken link, and the healthy end must not leave for that.
func isCleared(name string, others view) bool {
	for _, r := range others {
		if vote, hasVoted := r.Votes[name]; hasVoted && vote == "" {
			return true
		}
	}
	return false
}

func brokenLink(a, b string) *wire.NodeFault {
	return &wire.NodeFault{Kind: wire.FaultLink, Detail: fmt.Sprintf("the link between %s and %s is broken", min(a, b), max(a, b))}
}

// hasFasterPeer reports whether a peer has just reported a much faster disk.
func hasFasterPeer(o *Observation, now time.Time) bool {
	for _, p := range o.Peers {
		if now.Sub(p.RepliedAt) < replyDelay && (comparison{own: p.Sample, peer: o.Own}).hasSlowDisk() {
			return true
		}
	}
	return false
}
