package speed

import (
	"maps"
	"slices"
	"time"
)

// voteLifetime is how long a vote is valid, counted from the ping that it answers. It is long because a vote may have
// to cross a congested link.
const voteLifetime = 30 * time.Second

// vote is a node's finding about the node to which it replies.
type vote struct {
	// Reason describes why that node is slow. It is empty if the node is not.
	Reason string `json:"reason,omitempty"`
	// Members is the size of the cluster if the voter promises to stay for voteLifetime, and otherwise 0.
	Members int `json:"members,omitempty"`
	// IsSeconded is set if all other members have made their promises through the voter; see pong.Seconds.
	IsSeconded bool `json:"is_seconded,omitempty"`
}

// ballot holds a node's promises and the votes about it. A slow node needs a promise from every other member to leave,
// and each node has one valid promise at most. Two slow nodes therefore never leave together, however late votes
// arrive. The zero value is ready to use.
type ballot struct {
	votes        map[string]receivedVote // by voter
	promises     map[string]promise      // by receiver
	hasWithdrawn bool
}

type receivedVote struct {
	vote
	requestedAt time.Time
}

// promise is what this node owes to one run of a peer's Monitor.
type promise struct {
	run int64
	at  time.Time // zero if this node has promised nothing
}

// observeRun records the sender of a ping, and reports whether it has restarted. That ends the promises between the two
// nodes, because a Monitor ignores the replies to an earlier one.
func (b *ballot) observeRun(peer string, run int64) (hasRestarted bool) {
	if b.promises == nil {
		b.promises = map[string]promise{}
	}
	p, isKnown := b.promises[peer]
	if p.run != run {
		b.promises[peer] = promise{run: run}
		delete(b.votes, peer)
	}
	return isKnown && p.run != run
}

// cast returns v as this node may send it to peer, and records its promise. It promises nothing before observeRun.
func (b *ballot) cast(now time.Time, peer string, v vote) vote {
	if _, isKnown := b.promises[peer]; !isKnown || b.hasWithdrawn || b.hasPromised(now, peer) {
		v.Members = 0
	}
	if v.Members > 0 {
		b.promises[peer] = promise{b.promises[peer].run, now}
	}
	return v
}

// receive records the reply to a ping, unless the voter has already answered a later one.
func (b *ballot) receive(voter string, v vote, requestedAt time.Time) {
	if b.votes == nil {
		b.votes = map[string]receivedVote{}
	}
	if !requestedAt.Before(b.votes[voter].requestedAt) {
		b.votes[voter] = receivedVote{v, requestedAt}
	}
}

// count returns why this node is slow, or "" unless all voters agree that it is. isSpare reports whether all other
// members have also promised to stay.
func (b *ballot) count(now time.Time) (reason string, isSpare bool) {
	maps.DeleteFunc(b.votes, func(_ string, v receivedVote) bool { return now.Sub(v.requestedAt) >= voteLifetime })
	for _, v := range b.votes {
		if v.IsSeconded {
			return v.Reason, true
		}
	}
	isSpare = len(b.votes) > 1
	for _, voter := range slices.Sorted(maps.Keys(b.votes)) {
		v := b.votes[voter]
		if v.Reason == "" {
			return "", false
		}
		reason, isSpare = v.Reason, isSpare && v.Members == len(b.votes)+1
	}
	return reason, isSpare
}

// hasPromised reports whether any peer but except holds a valid promise of this node.
func (b *ballot) hasPromised(now time.Time, except string) bool {
	for peer, p := range b.promises {
		if peer != except && now.Sub(p.at) < voteLifetime {
			return true
		}
	}
	return false
}

// withdraw reports whether this node may leave for a fault other than slowness. If so, it makes no further promises.
func (b *ballot) withdraw(now time.Time) bool {
	b.hasWithdrawn = b.hasWithdrawn || !b.hasPromised(now, "")
	return b.hasWithdrawn
}
