package node

import (
	"maps"
	"slices"
	"time"
)

const (
	// suspicionLoad is the Decision.Load while a node is suspected. A ping and its reply take half a second at 1 Mbit/s.
	suspicionLoad = 32 << 10
	// replyDelay is the time after a peer's last reply from which only the relayed reports count as current.
	replyDelay = 2 * Round
	// linkDelay is how long a peer must be running without replying before its link counts as broken.
	linkDelay = 4 * time.Second
)

// peerState is what a node remembers about another one in service.
type peerState struct {
	detector detector
	// contactAt is when the peer last replied, or else when a third node began to relay its reports.
	contactAt time.Time
	// isListed is set if the peer has a current report, and isOnlyRelayed if only third nodes have delivered that.
	isListed, isOnlyRelayed bool
	isUnreachable           bool // see Report.Unreachable
	isSilent, isSuspect     bool
}

// evaluatePeers returns the states of the peers after a round.
func (s *State) evaluatePeers(o *Observation, others view, now time.Time) map[string]peerState {
	next := map[string]peerState{}
	for _, name := range slices.AppendSeq(slices.Collect(maps.Keys(o.Peers)), maps.Keys(others)) {
		report, isListed := others[name]
		if _, isDone := next[name]; isDone || isListed && !report.isInService() {
			continue
		}
		p, repliedAt := s.peers[name], o.Peers[name].RepliedAt
		if !p.isListed {
			p.contactAt = report.at
		}
		if repliedAt.After(p.contactAt) {
			p.contactAt = repliedAt
		}
		p.isListed, p.isOnlyRelayed = isListed, isListed && now.Sub(repliedAt) > replyDelay
		// A peer that is connected but does not reply is only slow. A broken link can reconnect without ever working.
		p.isUnreachable = p.isOnlyRelayed && (p.isUnreachable || report.at.Sub(p.contactAt) >= linkDelay && !slices.Contains(o.Connected, name))
		p.isSilent, p.isSuspect = now.Sub(repliedAt) >= maxSilence, p.isOnlyRelayed
		if !p.isSilent { // the history survives the reconnect of a congested route
			p.isSuspect = p.isSuspect || compare(o, name, false).isSuspect()
			p.detector.observe(compare(o, name, s.load > 0))
		}
		next[name] = p
	}
	return next
}

// compare returns the comparison of this node with a peer that has replied.
func compare(o *Observation, name string, isLoaded bool) comparison {
	c := comparison{own: o.Own, peer: o.Peers[name].Sample, fromPeer: o.Peers[name].Received, isLoaded: isLoaded}
	var others []time.Duration
	for other, p := range o.Peers {
		trip := p.Plain
		if isLoaded {
			trip = max(trip, p.Padded)
		}
		if other == name {
			c.link = trip
		} else {
			others = append(others, trip)
		}
	}
	c.otherLinks = TypicalLink(others)
	return c
}

// TypicalLink returns the median of round trip times, so that one slow node does not hide a second, or 0 if there are
// none. It sorts its argument.
func TypicalLink(trips []time.Duration) time.Duration {
	if len(trips) == 0 {
		return 0
	}
	slices.Sort(trips)
	return trips[(len(trips)-1)/2]
}

// report returns the node's report, except for what depends on its role.
func (s *State) report(o *Observation) Report {
	r := Report{Name: s.name, ID: s.id, State: o.State, Replication: o.Replication, Votes: map[string]string{}}
	for _, name := range slices.Sorted(maps.Keys(s.peers)) {
		p := s.peers[name]
		if reason := p.detector.finding(); reason != "" || !p.isSilent && !p.detector.isInDoubt() {
			r.Votes[name] = reason
		}
		if p.isSuspect {
			r.Suspects = append(r.Suspects, name)
		}
		if p.isUnreachable {
			r.Unreachable = append(r.Unreachable, name)
		}
	}
	return r
}

// needsLoad reports whether a node in service suspects another node than own. An idle voter has no delays, however weak
// it is, so its comparison counts only under load.
func needsLoad(own *Report, others view) bool {
	for _, r := range others {
		if r.isInService() && slices.ContainsFunc(r.Suspects, func(name string) bool { return name != own.Name }) {
			return true
		}
	}
	return own.isInService() && len(own.Suspects) > 0
}
